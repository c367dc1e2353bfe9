package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// accordState keeps the keys in the state of one channel, so they share one log, as in etcd.
// The nodes have their default settings.
type accordState struct {
	accordChannel
	sockets []*websocket.Conn
	nonces  atomic.Uint64
}

func (*accordState) arguments(i int, dir string, clients, peers [nodes]string) ([]string, error) {
	return serveArguments(i, dir, clients, peers, "")
}

func (a *accordState) close() {
	for _, socket := range a.sockets {
		socket.Close()
	}
}

func (a *accordState) openStore(clients [nodes]string) (Store, error) { return a, a.create(clients) }

func (a *accordState) Leader() int { return a.leader }

func (a *accordState) Read() (map[string]Versioned, error) {
	var state struct{ Values map[string]Versioned }
	err := a.request(a.leader, "GET", a.path+"/state", "", &state)
	return state.Values, err
}

// Connect opens a rich socket. Each transaction has a nonce, as in the client libraries, so Accord
// also stores its result for retries. etcd does not do that work.
func (a *accordState) Connect(node int) (CompareAndSet, error) {
	dialer := websocket.Dialer{Subprotocols: []string{"accord.v1"}, HandshakeTimeout: writeWithin}
	url := fmt.Sprintf("ws://%s%s/connect?username=u%d&receive=false", a.clients[node], a.path, len(a.sockets))
	connection, _, err := dialer.Dial(url, nil)
	if err != nil {
		return nil, err
	}
	a.sockets = append(a.sockets, connection)
	socket := &accordSocket{connection: connection, nonces: &a.nonces, closed: make(chan struct{})}
	go socket.receive()
	return socket.compareAndSet, nil
}

// accordSocket matches responses to transactions by their nonces.
type accordSocket struct {
	connection *websocket.Conn
	nonces     *atomic.Uint64
	writing    sync.Mutex
	waiting    sync.Map // nonce → chan accordFrame
	closed     chan struct{}
	err        error // set before closed is closed
}

type accordFrame struct {
	Type   string `json:"type"`
	Nonce  string `json:"nonce"`
	Pos    string `json:"pos"`
	Status int    `json:"status"`
	Detail string `json:"detail"`
}

func (s *accordSocket) receive() {
	defer close(s.closed)
	for {
		var frame accordFrame
		_, text, err := s.connection.ReadMessage()
		if err == nil {
			err = json.Unmarshal(text, &frame)
		}
		if err == nil && frame.Type == "error" && frame.Nonce == "" {
			err = errors.New(frame.Detail)
		}
		if err != nil {
			s.err = err
			return
		}
		if response, found := s.waiting.LoadAndDelete(frame.Nonce); found {
			response.(chan accordFrame) <- frame
		}
	}
}

// compareAndSet takes only keys and values that need no escaping in JSON.
func (s *accordSocket) compareAndSet(key, expected, value string) (string, error) {
	condition := "null"
	if expected != "" {
		condition = `"` + expected + `"`
	}
	nonce := strconv.FormatUint(s.nonces.Add(1), 10)
	response := make(chan accordFrame, 1)
	s.waiting.Store(nonce, response)
	text := fmt.Appendf(nil, `{"type":"transact","nonce":"%s","if":{"%s":%s},"set":{"%s":"%s"}}`, nonce, key, condition, key, value)
	s.writing.Lock()
	err := s.connection.WriteMessage(websocket.TextMessage, text)
	s.writing.Unlock()
	if err != nil {
		return "", err
	}
	select {
	case frame := <-response:
		switch {
		case frame.Type == "ack":
			return frame.Pos, nil
		case frame.Status == http.StatusPreconditionFailed:
			return "", errMismatch
		}
		return "", fmt.Errorf("status %d: %s", frame.Status, frame.Detail)
	case <-s.closed:
		return "", s.err
	case <-time.After(writeWithin):
		return "", errors.New("no response")
	}
}
