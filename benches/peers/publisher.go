package main

import (
	"context"
	"fmt"
	"time"
)

// publisher sends the messages of a fan-out case on one socket, and times their acknowledgements.
type publisher struct {
	server   pushServer
	socket   *pushSocket
	audience audience
	every    time.Duration // zero for a closed loop
	begin    time.Time
	acked    *tally
	// window has one element per unacknowledged message. sentAt has their send times, oldest first.
	window chan struct{}
	sentAt chan time.Time
}

func newPublisher(c Case, server pushServer, socket *pushSocket, audience audience, begin time.Time, counted span) *publisher {
	return &publisher{
		server: server, socket: socket, audience: audience, every: c.Every, begin: begin,
		acked:  &tally{span: counted},
		window: make(chan struct{}, c.InFlight),
		sentAt: make(chan time.Time, c.InFlight),
	}
}

// send publishes until the span ends, and then waits for all acknowledgements and deliveries.
func (p *publisher) send(run context.Context) error {
	var sent, slowest int64
	for ; time.Now().Before(p.acked.span.to); sent++ {
		if sent-slowest >= backlogMax {
			err := poll(run, func() bool {
				slowest = p.audience.slowest()
				return sent-slowest < backlogMax
			})
			if err != nil {
				return err
			}
		}
		select {
		case p.window <- struct{}{}:
		case <-run.Done():
			return context.Cause(run)
		}
		due := time.Now()
		if p.every > 0 {
			// The offset of half an interval keeps the ends of the span out of a burst of deliveries.
			due = p.begin.Add(time.Duration(sent)*p.every + p.every/2)
			time.Sleep(time.Until(due))
		}
		p.sentAt <- due
		if err := p.socket.write(p.server.publishFrame(sent, messageText(sent, due.Sub(p.begin)))); err != nil {
			return fmt.Errorf("message %d: %w", sent, err)
		}
	}
	return poll(run, func() bool { return len(p.window) == 0 && p.audience.slowest() == sent })
}

// receive handles the response to the oldest unacknowledged message.
func (p *publisher) receive(response []byte) error {
	if len(p.sentAt) == 0 || !p.server.isAck(response) {
		return fmt.Errorf("unexpected response %s", response)
	}
	p.acked.done(<-p.sentAt)
	<-p.window
	return nil
}

// poll waits until the condition holds or the run fails. Polling saves the subscribers a shared
// write per delivery.
func poll(run context.Context, condition func() bool) error {
	for run.Err() == nil && !condition() {
		time.Sleep(time.Millisecond)
	}
	return context.Cause(run)
}
