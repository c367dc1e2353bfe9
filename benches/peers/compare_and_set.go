package main

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// Store is a replicated key-value store with a leader.
type Store interface {
	Leader() int
	// Connect opens a connection to a node. Any number of calls may be in flight on it.
	Connect(node int) (CompareAndSet, error)
	// Read returns all keys, linearizably.
	Read() (map[string]Versioned, error)
}

// CompareAndSet writes a value if the key has the expected version, and returns the new version.
// The empty version means that the key does not exist. Any other version gives errMismatch.
type CompareAndSet func(key, expected, value string) (version string, err error)

// Versioned is a key's value and version.
type Versioned struct{ Value, Version string }

var errMismatch = errors.New("the key has another version")

// casClient owns one key, and waits for each result before it writes again.
type casClient struct {
	key   string
	write CompareAndSet
	// first is the version of the first write, and last is the last acknowledged write.
	first string
	last  Versioned
}

// loadStore runs a compare-and-set case, and verifies the keys afterward.
func loadStore(c Case, store Store, measured time.Duration, processorTime func() (time.Duration, error)) (Result, error) {
	var clients []*casClient
	for connection := range c.Senders {
		// The first connection goes to the leader, and the others to the nodes in turn.
		write, err := store.Connect((store.Leader() + connection) % nodes)
		if err != nil {
			return Result{}, err
		}
		for range c.InFlight {
			clients = append(clients, &casClient{key: fmt.Sprintf("key-%03d", len(clients)), write: write})
		}
	}

	acked := &tally{span: spanAfterWarmUp(time.Now(), measured)}
	failures := make([]error, len(clients))
	var running sync.WaitGroup
	for i, client := range clients {
		running.Go(func() { failures[i] = client.run(acked) })
	}
	used, err := acked.span.usage(processorTime)
	running.Wait()
	if err := errors.Join(append(failures, err)...); err != nil {
		return Result{}, err
	}
	if err := verify(store, clients); err != nil {
		return Result{}, err
	}
	return result(acked, acked, used)
}

// run writes until the span ends. Nobody else writes the key, so every write must succeed.
func (c *casClient) run(acked *tally) error {
	for count := 0; count < 2 || time.Now().Before(acked.span.to); count++ {
		value := fmt.Sprintf("%0*d", messageBytes, count)
		began := time.Now()
		version, err := c.write(c.key, c.last.Version, value)
		if err != nil {
			return fmt.Errorf("write %d of %s: %w", count, c.key, err)
		}
		if version == c.last.Version {
			return fmt.Errorf("write %d of %s kept the version %q", count, c.key, version)
		}
		acked.done(began)
		if count == 0 {
			c.first = version
		}
		c.last = Versioned{value, version}
	}
	return nil
}

// verify checks that the store rejects outdated versions, and holds each client's last write.
func verify(store Store, clients []*casClient) error {
	expected := map[string]Versioned{}
	for _, client := range clients {
		if _, err := client.write(client.key, client.first, "outdated"); !errors.Is(err, errMismatch) {
			return fmt.Errorf("a write of %s with an outdated version returned %v", client.key, err)
		}
		expected[client.key] = client.last
	}
	stored, err := store.Read()
	if err != nil {
		return err
	}
	if !maps.Equal(stored, expected) {
		return fmt.Errorf("the store holds %v instead of %v", stored, expected)
	}
	return nil
}
