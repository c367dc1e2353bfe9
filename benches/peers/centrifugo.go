package main

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// centrifugoConfig keeps the defaults, including the memory broker without history or presence.
// The server listens on loopback and opens no connection. Three settings favor it:
//
//   - write_buffer_size: Centrifugo combines up to 16 queued messages in one frame. With the default
//     of 4 KiB, a full frame can need two TLS records and two system calls.
//   - write_timeout and queue_max_size: a subscriber that waits for a core is not disconnected.
//
// write_delay and max_messages_in_frame exist only in Centrifugo PRO.
const centrifugoConfig = `{
  "http_server": {"address": %q, "port": %s, "tls": {"enabled": true, "cert_pem": %q, "key_pem": %q}},
  "usage_stats": {"disabled": true},
  "http_api": {"disabled": true},
  "log": {"level": "error"},
  "websocket": {"write_buffer_size": 16384, "write_timeout": "30s"},
  "client": {"allow_anonymous_connect_without_token": true, "queue_max_size": 67108864},
  "channel": {"without_namespace": {
    "allow_subscribe_for_client": true, "allow_subscribe_for_anonymous": true,
    "allow_publish_for_client": true, "allow_publish_for_anonymous": true
  }}
}`

// centrifugoPing is both the server's ping and the client's response.
const centrifugoPing = "{}"

// Centrifugo is a push server. It runs as one process, and stores nothing durably.
type Centrifugo struct {
	binary string
	accord string // issues the certificate
	// isSingleThreaded sets GOMAXPROCS=1. Messages then accumulate in the client queues while the
	// publisher's goroutine runs, so frames hold more of them. That saves CPU time under saturation.
	isSingleThreaded bool
}

func (s Centrifugo) Name() string {
	if s.isSingleThreaded {
		return "Centrifugo, 1 thread"
	}
	return "Centrifugo"
}

func (Centrifugo) Supports(c Case) bool { return c.IsFanOut() }

func (s Centrifugo) Measure(c Case, dir string, measured time.Duration) (Result, error) {
	clients, peers, err := freeAddresses()
	if err != nil {
		return Result{}, err
	}
	issued, err := issueCertificates(s.accord, dir, clients, peers)
	if err != nil {
		return Result{}, err
	}
	host, port, err := net.SplitHostPort(clients[0])
	if err != nil {
		return Result{}, err
	}
	config := filepath.Join(dir, "centrifugo.json")
	if err := os.WriteFile(config, fmt.Appendf(nil, centrifugoConfig, host, port, issued.certFile, issued.keyFile), 0o644); err != nil {
		return Result{}, err
	}
	process := command(s.binary, "--config", config)
	// Environment variables, or a .env file in the working directory, would override the configuration.
	process.Env, process.Dir = []string{}, dir
	if s.isSingleThreaded {
		process.Env = []string{"GOMAXPROCS=1"}
	}
	process.Stdout, process.Stderr = os.Stderr, os.Stderr
	if err := process.Start(); err != nil {
		return Result{}, err
	}
	started := []*exec.Cmd{process}
	defer kill(started)
	server := centrifugoPush{"wss://" + clients[0] + "/connection/websocket", issued.trust}
	err = eventually(func() error {
		socket, err := server.dialPublisher()
		if err == nil {
			socket.close()
		}
		return err
	})
	if err != nil {
		return Result{}, fmt.Errorf("the server did not start: %w", err)
	}
	return loadFanOut(c, server, started, measured)
}

// centrifugoPush speaks Centrifugo's JSON client protocol.
type centrifugoPush struct {
	url   string
	trust *tls.Config
}

func (p centrifugoPush) dialSubscriber(int) (*pushSocket, error) {
	return p.dial(`{"id":1,"connect":{}}`, `{"id":2,"subscribe":{"channel":"c"}}`)
}

func (p centrifugoPush) dialPublisher() (*pushSocket, error) { return p.dial(`{"id":1,"connect":{}}`) }

func (centrifugoPush) publishFrame(number int64, text []byte) []byte {
	// The connect command has used id 1.
	return fmt.Appendf(nil, `{"id":%d,"publish":{"channel":"c","data":"%s"}}`, number+2, text)
}

func (centrifugoPush) isAck(response []byte) bool {
	return bytes.HasSuffix(response, []byte(`"publish":{}}`))
}

// dial opens a socket, and waits for the reply to each command.
func (p centrifugoPush) dial(commands ...string) (*pushSocket, error) {
	socket, err := dialPush(p.url, p.trust)
	if err != nil {
		return nil, err
	}
	for _, command := range commands {
		var reply struct{ Error *struct{ Message string } }
		err := socket.write([]byte(command))
		if err == nil {
			err = socket.connection.ReadJSON(&reply)
		}
		if err == nil && reply.Error != nil {
			err = fmt.Errorf("%s: %s", command, reply.Error.Message)
		}
		if err != nil {
			socket.close()
			return nil, err
		}
	}
	return socket, nil
}
