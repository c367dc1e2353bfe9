// Package accord tests the client that oapi-codegen generates from docs/openapi.json with its default options.
// test_go_client.py runs it against a cluster.
package accord

//go:generate go tool oapi-codegen -package accord -generate types,client -o accord.gen.go ../../../docs/openapi.json

import (
	"context"
	"net/http"
	"os"
	"testing"
)

// A pull can return only some of the pending events. Each waits for up to ten seconds.
const pullsMax = 6

func TestASubscriptionDeliversAPostUntilItIsAcknowledged(t *testing.T) {
	ctx, client := t.Context(), connect(t)
	channel := createChannel(t, client)
	server := channel.ServerId
	posted, err := client.PostMessageWithResponse(ctx, server, channel.Id,
		&PostMessageParams{IdempotencyKey: new("greeting")}, NewMessage{Username: new("ada"), Message: new("Hello")})
	expect(t, http.StatusCreated, posted, err)

	created, err := client.PutServerSubscriptionWithResponse(ctx, server, "go", SubscriptionDefinition{
		From:  new(SubscriptionStart("start")),
		Types: &[]SubscriptionEventType{"message"},
	})
	expect(t, http.StatusOK, created, err)

	first, message := pullMessage(t, client, server)
	if first.Channel != channel.Id || message.Id != posted.JSON201.Id || message.Message != "Hello" {
		t.Fatalf("pulled %+v from %s", message, first.Channel)
	}
	returned, err := client.NackServerBatchesWithResponse(ctx, server, "go", Nack{Receipts: []string{first.Receipt}})
	expect(t, http.StatusNoContent, returned, err)
	second, repeat := pullMessage(t, client, server)
	if repeat.Id != message.Id {
		t.Fatalf("pulled %+v after a nack", repeat)
	}
	acked, err := client.AckServerBatchesWithResponse(ctx, server, "go", Ack{Receipts: []string{second.Receipt}})
	expect(t, http.StatusNoContent, acked, err)

	posted, err = client.PostMessageWithResponse(ctx, server, channel.Id, nil, NewMessage{Message: new("Bye")})
	expect(t, http.StatusCreated, posted, err)
	if _, next := pullMessage(t, client, server); next.Message != "Bye" {
		t.Fatalf("pulled %+v after an ack", next)
	}
}

func TestAnUpdateKeepsTheFieldsThatAreNotSet(t *testing.T) {
	ctx, client := t.Context(), connect(t)
	channel := createChannel(t, client)
	for _, settings := range []Settings{{Topic: new("Plans")}, {Name: new("renamed")}} {
		updated, err := client.UpdateChannelWithResponse(ctx, channel.ServerId, channel.Id, nil, settings)
		expect(t, http.StatusOK, updated, err)
	}
	read, err := client.GetChannelWithResponse(ctx, channel.ServerId, channel.Id, nil)
	expect(t, http.StatusOK, read, err)
	if found := read.JSON200; found.Name != "renamed" || found.Topic == nil || *found.Topic != "Plans" {
		t.Fatalf("the channel is %s", read.Body)
	}
}

func TestAnErrorHasItsProblemType(t *testing.T) {
	read, err := connect(t).GetClusterSubscriptionWithResponse(t.Context(), "missing")
	expect(t, http.StatusNotFound, read, err)
	if problem := read.ApplicationproblemJSON404; problem.Type != "/problems/unknown-subscription" {
		t.Fatalf("the problem is %+v", problem)
	}
}

func connect(t *testing.T) *ClientWithResponses {
	authorize := func(_ context.Context, request *http.Request) error {
		request.Header.Set("Authorization", "Bearer "+os.Getenv("ACCORD_TOKEN"))
		return nil
	}
	client, err := NewClientWithResponses(os.Getenv("ACCORD_URL"), WithRequestEditorFn(authorize))
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func createChannel(t *testing.T, client *ClientWithResponses) *Channel {
	server, err := client.CreateServerWithResponse(t.Context(), nil, CreateServerJSONRequestBody{Name: "Sample server"})
	expect(t, http.StatusOK, server, err)
	channel, err := client.CreateChannelWithResponse(t.Context(), server.JSON200.Id, nil, NewChannel{Name: "general"})
	expect(t, http.StatusOK, channel, err)
	return channel.JSON200
}

// pullMessage returns the next batch, and its first event.
func pullMessage(t *testing.T, client *ClientWithResponses, server Id) (LeasedBatch, MessageFrame) {
	t.Helper()
	for range pullsMax {
		pulled, err := client.PullServerSubscriptionWithResponse(t.Context(), server, "go", Pull{WaitMs: new(10_000)})
		expect(t, http.StatusOK, pulled, err)
		for _, batch := range pulled.JSON200.Batches {
			event, err := batch.Events[0].ValueByDiscriminator()
			message, isMessage := event.(MessageFrame)
			if !isMessage {
				t.Fatalf("pulled %s: %v", pulled.Body, err)
			}
			return batch, message
		}
	}
	t.Fatal("no batch arrived")
	return LeasedBatch{}, MessageFrame{}
}

type response interface {
	StatusCode() int
	GetBody() []byte
}

func expect(t *testing.T, status int, got response, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	if got.StatusCode() != status {
		t.Fatalf("expected %d, got %d: %s", status, got.StatusCode(), got.GetBody())
	}
}
