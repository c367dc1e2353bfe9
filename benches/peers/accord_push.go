package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"
)

// measureFanOut starts three nodes with default settings, and with TLS for clients and between nodes.
func (a Accord) measureFanOut(c Case, dir string, measured time.Duration) (Result, error) {
	clients, peers, err := freeAddresses()
	if err != nil {
		return Result{}, err
	}
	issued, err := issueCertificates(a.binary, dir, clients, peers)
	if err != nil {
		return Result{}, err
	}
	config := filepath.Join(dir, "cluster.toml")
	if err := os.WriteFile(config, []byte(clusterConfig(dir, clients, peers)+issued.sections), 0o644); err != nil {
		return Result{}, err
	}
	var started []*exec.Cmd
	defer func() { kill(started) }()
	for i := range nodes {
		node := command(a.binary, "serve", "--config", config, "--node", strconv.Itoa(i+1))
		if err := node.Start(); err != nil {
			return Result{}, err
		}
		started = append(started, node)
	}
	server := &accordPush{accordChannel{trust: issued.trust}}
	if err := eventually(func() error { return server.create(clients) }); err != nil {
		return Result{}, fmt.Errorf("the cluster did not start: %w", err)
	}
	return loadFanOut(c, server, started, measured)
}

// accordPush uses plain sockets, like `accord bench`. The publisher connects to the leader, and
// the subscribers to the nodes in turn.
type accordPush struct{ accordChannel }

func (a *accordPush) dialSubscriber(index int) (*pushSocket, error) {
	return dialPush(fmt.Sprintf("wss://%s%s/connect?username=u%d", a.clients[index%nodes], a.path, index), a.trust)
}

func (a *accordPush) dialPublisher() (*pushSocket, error) {
	return dialPush(fmt.Sprintf("wss://%s%s/connect?username=peers&receive=false", a.clients[a.leader], a.path), a.trust)
}

func (*accordPush) publishFrame(_ int64, text []byte) []byte { return text }

func (*accordPush) isAck(response []byte) bool { return isAccordAck(response) }
