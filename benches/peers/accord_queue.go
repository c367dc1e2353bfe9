package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"sync"
	"time"

	"github.com/gorilla/websocket"
)

const subscriptionPath = "/api/subscriptions/peers"

// accordQueue has a subscription to the whole cluster.
type accordQueue struct {
	accordChannel
	// isSocket replaces the subscription and its worker by a plain socket.
	isSocket   bool
	publishers []*websocket.Conn
}

func (*accordQueue) arguments(i int, dir string, clients, peers [nodes]string) ([]string, error) {
	return serveArguments(i, dir, clients, peers, "[auth]\nanonymous = \"write\"\nanonymous_manage = true\n")
}

func (a *accordQueue) close() {
	for _, socket := range a.publishers {
		socket.Close()
	}
	a.publishers = nil
}

func (a *accordQueue) supports(c Case) bool {
	return c.IsWaiting || (c.IsDrain() && !a.isSocket)
}

func (a *accordQueue) openQueue(clients [nodes]string, count int) (Queue, error) {
	a.close()
	if err := a.create(clients); err != nil {
		return nil, err
	}
	if !a.isSocket {
		if err := a.request(0, "PUT", subscriptionPath, `{"from":"start","types":["message"]}`, nil); err != nil {
			return nil, err
		}
	}
	for i := range count {
		channel := struct{ ID string }{path.Base(a.path)}
		if i > 0 {
			if err := a.request(0, "POST", path.Dir(a.path), fmt.Sprintf(`{"name":"channel-%d"}`, i), &channel); err != nil {
				return nil, err
			}
		}
		socket, err := a.dial(a.leader, path.Join(path.Dir(a.path), channel.ID), "&receive=false")
		if err != nil {
			return nil, err
		}
		a.publishers = append(a.publishers, socket)
	}
	return a, nil
}

func (a *accordQueue) dial(node int, channel, query string) (*websocket.Conn, error) {
	dialer := websocket.Dialer{HandshakeTimeout: writeWithin}
	socket, _, err := dialer.Dial(fmt.Sprintf("ws://%s%s/connect?username=peers%s", a.clients[node], channel, query), nil)
	return socket, err
}

func (a *accordQueue) Leader() int { return a.leader }

func (a *accordQueue) Publish(channel, count int, text []byte) error {
	socket := a.publishers[channel]
	for ; count > 0; count -= publishWindow {
		window := min(count, publishWindow)
		for range window {
			if err := socket.WriteMessage(websocket.TextMessage, text); err != nil {
				return err
			}
		}
		socket.SetReadDeadline(time.Now().Add(writeWithin))
		for range window {
			if _, response, err := socket.ReadMessage(); err != nil || !isAccordAck(response) {
				return cmp.Or(err, fmt.Errorf("unexpected response %s", response))
			}
		}
	}
	return nil
}

// accordEvent is an event of a batch, or a frame of a socket.
type accordEvent struct {
	Seq     int64  `json:"seq"`
	Message string `json:"message"`
}

// isOfLoad is false for the message with which create finds the leader.
func (e accordEvent) isOfLoad() bool { return len(e.Message) == messageBytes }

// Work decodes every event, and fails unless each channel's events arrive once and in order.
func (a *accordQueue) Work(run context.Context, node int, handle func([]byte) bool) error {
	if a.isSocket {
		return a.listen(run, node, handle)
	}
	run, fail := context.WithCancelCause(run)
	defer fail(nil)
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}}
	defer client.CloseIdleConnections()
	url := "http://" + a.clients[node] + subscriptionPath
	var acknowledging sync.WaitGroup
	heads := map[string]int64{}
	for isLast := false; !isLast; {
		var pulled struct {
			Batches []struct {
				Channel, Receipt string
				Events           []accordEvent
			}
		}
		if err := post(run, client, url+"/pull", map[string]int{"wait_ms": 20000, "events_max": pullMax}, &pulled); err != nil {
			return err
		}
		var receipts []string
		for _, batch := range pulled.Batches {
			for _, event := range batch.Events {
				if heads[batch.Channel]++; event.Seq != heads[batch.Channel] {
					return fmt.Errorf("received message %d, expected %d", event.Seq, heads[batch.Channel])
				}
				isLast = isLast || (event.isOfLoad() && handle([]byte(event.Message)))
			}
			receipts = append(receipts, batch.Receipt)
		}
		if len(receipts) > 0 {
			acknowledging.Go(func() {
				if err := post(run, client, url+"/ack", map[string][]string{"receipts": receipts}, nil); err != nil {
					fail(err)
				}
			})
		}
	}
	acknowledging.Wait()
	return context.Cause(run)
}

func (a *accordQueue) listen(run context.Context, node int, handle func([]byte) bool) error {
	socket, err := a.dial(node, a.path, "")
	if err != nil {
		return err
	}
	defer socket.Close()
	defer context.AfterFunc(run, func() { socket.Close() })()
	for {
		var event accordEvent
		if err := socket.ReadJSON(&event); err != nil {
			return err
		}
		if event.isOfLoad() && handle([]byte(event.Message)) {
			return nil
		}
	}
}

// post sends JSON on a kept-alive connection, and decodes the response into result unless that is nil.
func post(run context.Context, client *http.Client, url string, body, result any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(run, "POST", url, bytes.NewReader(text))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	return exchange(client, request, result)
}
