package main

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	queueName = "peers"
	// cumulativeAckEvery is the number of messages per acknowledgement in a backlog. It is about the size
	// of Accord's batches.
	cumulativeAckEvery = 2000
)

// natsQueue has one stream with a subject for each channel, and a durable pull consumer. Both have
// three replicas in files, and the same leader, so no message takes an extra hop.
type natsQueue struct {
	nats
	// isExplicit acknowledges every message, which is the default and lets several workers share a
	// consumer. Otherwise one acknowledgement covers all earlier messages.
	isExplicit bool
	publisher  jetstream.JetStream
	leader     int
}

func (n *natsQueue) supports(c Case) bool {
	return c.IsDrain() || (c.IsWaiting && n.isExplicit)
}

func (n *natsQueue) openQueue(clients [nodes]string, _ int) (Queue, error) {
	n.clients = clients
	js, err := n.connect(0)
	if err != nil {
		return nil, err
	}
	stream, err := js.CreateOrUpdateStream(context.Background(), jetstream.StreamConfig{
		Name: queueName, Subjects: []string{"channel.*"}, Replicas: nodes, Storage: jetstream.FileStorage,
	})
	if err != nil {
		return nil, err
	}
	config := jetstream.ConsumerConfig{
		Durable: queueName, Replicas: nodes, AckPolicy: jetstream.AckAllPolicy, AckWait: workWithin, MaxAckPending: -1,
	}
	if n.isExplicit {
		config.AckPolicy = jetstream.AckExplicitPolicy
	}
	consumer, err := stream.CreateOrUpdateConsumer(context.Background(), config)
	if err != nil {
		return nil, err
	}
	leader := stream.CachedInfo().Cluster.Leader
	if consumer.CachedInfo().Cluster.Leader != leader {
		subject := "$JS.API.CONSUMER.LEADER.STEPDOWN." + queueName + "." + queueName
		_, err := js.Conn().Request(subject, []byte(`{"placement":{"preferred":"`+leader+`"}}`), time.Second)
		return nil, cmp.Or(err, errors.New("the consumer's leader is not the stream's"))
	}
	if n.leader, err = strconv.Atoi(leader); err != nil {
		return nil, errors.New("the stream has no leader yet")
	}
	n.publisher, err = n.connect(n.leader)
	return n, err
}

func (n *natsQueue) Leader() int { return n.leader }

func (n *natsQueue) Publish(channel, count int, text []byte) error {
	subject := "channel." + strconv.Itoa(channel)
	for ; count > 0; count -= publishWindow {
		var pending []jetstream.PubAckFuture
		for range min(count, publishWindow) {
			future, err := n.publisher.PublishAsync(subject, text, jetstream.WithStallWait(writeWithin))
			if err != nil {
				return err
			}
			pending = append(pending, future)
		}
		timeout := time.After(writeWithin)
		for _, future := range pending {
			select {
			case <-future.Ok():
			case err := <-future.Err():
				return err
			case <-timeout:
				return errors.New("no response")
			}
		}
	}
	return nil
}

// Work uses the client's iterator, which pulls ahead. It waits for the confirmation of only the last
// acknowledgement.
func (n *natsQueue) Work(run context.Context, node int, handle func([]byte) bool) error {
	js, err := n.connect(node)
	if err != nil {
		return err
	}
	consumer, err := js.Consumer(run, queueName, queueName)
	if err != nil {
		return err
	}
	messages, err := consumer.Messages(jetstream.PullMaxMessages(pullMax))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(run, messages.Stop)()
	for count := 1; ; count++ {
		message, err := messages.Next()
		if err != nil {
			return err
		}
		if handle(message.Data()) {
			return message.DoubleAck(run)
		}
		if n.isExplicit || count%cumulativeAckEvery == 0 {
			if err := message.Ack(); err != nil {
				return err
			}
		}
	}
}
