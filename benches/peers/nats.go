package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	client "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// nats has a replicated stream for each channel, which syncs before it acknowledges. By default it does
// that every two minutes.
type nats struct {
	clients     [nodes]string
	connections []*client.Conn
}

func (*nats) arguments(i int, dir string, clients, peers [nodes]string) ([]string, error) {
	config := filepath.Join(dir, "nats.conf")
	text := fmt.Sprintf(`server_name: "%d"
listen: %q
jetstream { store_dir: %q, sync_interval: always }
cluster { name: peers, listen: %q, routes: ["nats://%s"] }
`, i, clients[i], dir, peers[i], strings.Join(peers[:], `", "nats://`))
	return []string{"--config", config}, os.WriteFile(config, []byte(text), 0o644)
}

func (n *nats) connect(node int) (jetstream.JetStream, error) {
	connection, err := client.Connect("nats://" + n.clients[node])
	if err != nil {
		return nil, err
	}
	n.connections = append(n.connections, connection)
	return jetstream.New(connection)
}

func (n *nats) close() {
	for _, connection := range n.connections {
		connection.Close()
	}
}

func (n *nats) open(clients [nodes]string, count int) ([]Channel, error) {
	n.clients = clients
	js, err := n.connect(0)
	if err != nil {
		return nil, err
	}
	var channels []Channel
	for i := range count {
		name := fmt.Sprintf("channel-%d", i)
		stream, err := js.CreateOrUpdateStream(context.Background(), jetstream.StreamConfig{
			Name: name, Subjects: []string{name}, Replicas: nodes, Storage: jetstream.FileStorage,
		})
		if err != nil {
			return nil, err
		}
		leader, err := strconv.Atoi(stream.CachedInfo().Cluster.Leader)
		if err != nil {
			return nil, fmt.Errorf("%s has no leader yet", name)
		}
		channels = append(channels, natsStream{n, name, leader})
	}
	return channels, nil
}

type natsStream struct {
	*nats
	name   string
	leader int
}

func (s natsStream) Leader() int { return s.leader }

func (s natsStream) Connect(node int) (func([]byte) error, error) {
	js, err := s.connect(node)
	return func(message []byte) error {
		ctx, cancel := context.WithTimeout(context.Background(), writeWithin)
		defer cancel()
		_, err := js.Publish(ctx, s.name, message)
		return err
	}, err
}

// ConnectKeyed sets Nats-Msg-Id. A stream keeps these for two minutes, so none expires in a run.
func (s natsStream) ConnectKeyed(node int) (func([]byte) error, error) {
	js, err := s.connect(node)
	return func(message []byte) error {
		ctx, cancel := context.WithTimeout(context.Background(), writeWithin)
		defer cancel()
		ack, err := js.Publish(ctx, s.name, message, jetstream.WithMsgID(randomKey()))
		if err == nil && ack.Duplicate {
			return errors.New("a new key was taken for a repeat")
		}
		return err
	}, err
}

func (s natsStream) Subscribe(node int, heard func([]byte)) error {
	js, err := s.connect(node)
	if err != nil {
		return err
	}
	consumer, err := js.OrderedConsumer(context.Background(), s.name, jetstream.OrderedConsumerConfig{
		DeliverPolicy: jetstream.DeliverNewPolicy,
	})
	if err != nil {
		return err
	}
	_, err = consumer.Consume(func(message jetstream.Msg) { heard(message.Data()) })
	return err
}
