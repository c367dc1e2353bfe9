package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	client "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// answerWithin is for a node that is starting: it is asked again.
const answerWithin = 2 * time.Second

// etcd has one log for everything. A channel is a prefix in it, and a message a key of its own.
type etcd struct {
	clients     [nodes]string
	connections []*client.Client
}

func (*etcd) arguments(i int, dir string, clients, peers [nodes]string) ([]string, error) {
	members := make([]string, nodes)
	for member := range nodes {
		members[member] = fmt.Sprintf("%d=http://%s", member, peers[member])
	}
	return []string{
		"--name", strconv.Itoa(i), "--data-dir", dir + "/data",
		"--listen-client-urls", "http://" + clients[i], "--advertise-client-urls", "http://" + clients[i],
		"--listen-peer-urls", "http://" + peers[i], "--initial-advertise-peer-urls", "http://" + peers[i],
		"--initial-cluster", strings.Join(members, ","),
		"--quota-backend-bytes", strconv.Itoa(8 << 30),
	}, nil
}

func (e *etcd) connect(node int) (*client.Client, error) {
	connection, err := client.New(client.Config{
		Endpoints:   []string{e.clients[node]},
		DialTimeout: answerWithin,
		Logger:      zap.NewNop(), // what matters comes back as an error
	})
	if err == nil {
		e.connections = append(e.connections, connection)
	}
	return connection, err
}

func (e *etcd) close() {
	for _, connection := range e.connections {
		connection.Close()
	}
}

func (e *etcd) findLeader(clients [nodes]string) (int, error) {
	e.clients = clients
	ctx, cancel := context.WithTimeout(context.Background(), answerWithin)
	defer cancel()
	leader := -1
	for i, address := range clients {
		connection, err := e.connect(i)
		if err != nil {
			return 0, err
		}
		status, err := connection.Status(ctx, address)
		if err != nil {
			return 0, err
		}
		if status.Leader == status.Header.MemberId {
			leader = i
		}
	}
	if leader < 0 {
		return 0, fmt.Errorf("there is no leader yet")
	}
	return leader, nil
}

func (e *etcd) open(clients [nodes]string, count int) ([]Channel, error) {
	leader, err := e.findLeader(clients)
	if err != nil {
		return nil, err
	}
	channels := make([]Channel, count)
	for i := range channels {
		channels[i] = &etcdPrefix{etcd: e, prefix: fmt.Sprintf("/channel-%d/", i), leader: leader}
	}
	return channels, nil
}

type etcdPrefix struct {
	*etcd
	prefix string
	leader int
	last   atomic.Uint64
}

func (p *etcdPrefix) Leader() int { return p.leader }

func (p *etcdPrefix) Connect(node int) (func([]byte) error, error) {
	connection, err := p.connect(node)
	return func(message []byte) error {
		ctx, cancel := context.WithTimeout(context.Background(), writeWithin)
		defer cancel()
		_, err := connection.Put(ctx, fmt.Sprintf("%s%012d", p.prefix, p.last.Add(1)), string(message))
		return err
	}, err
}

func (p *etcdPrefix) Subscribe(node int, heard func([]byte)) error {
	connection, err := p.connect(node)
	if err != nil {
		return err
	}
	go func() {
		for news := range connection.Watch(context.Background(), p.prefix, client.WithPrefix()) {
			for _, event := range news.Events {
				heard(event.Kv.Value)
			}
		}
	}()
	return nil
}

func (e *etcd) openStore(clients [nodes]string) (Store, error) {
	leader, err := e.findLeader(clients)
	return etcdStore{e, leader}, err
}

// etcdStore uses a key's modification revision as its version.
type etcdStore struct {
	*etcd
	leader int
}

func (s etcdStore) Leader() int { return s.leader }

func (s etcdStore) Connect(node int) (CompareAndSet, error) {
	connection, err := s.connect(node)
	return func(key, expected, value string) (string, error) {
		// A key that does not exist has the revision 0.
		revision, err := strconv.ParseInt("0"+expected, 10, 64)
		if err != nil {
			return "", err
		}
		ctx, cancel := context.WithTimeout(context.Background(), writeWithin)
		defer cancel()
		condition := client.Compare(client.ModRevision(key), "=", revision)
		response, err := connection.Txn(ctx).If(condition).Then(client.OpPut(key, value)).Commit()
		if err != nil {
			return "", err
		}
		if !response.Succeeded {
			return "", errMismatch
		}
		return strconv.FormatInt(response.Header.Revision, 10), nil
	}, err
}

func (s etcdStore) Read() (map[string]Versioned, error) {
	connection, err := s.connect(s.leader)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeWithin)
	defer cancel()
	response, err := connection.Get(ctx, "", client.WithPrefix())
	if err != nil {
		return nil, err
	}
	stored := map[string]Versioned{}
	for _, pair := range response.Kvs {
		stored[string(pair.Key)] = Versioned{string(pair.Value), strconv.FormatInt(pair.ModRevision, 10)}
	}
	return stored, nil
}
