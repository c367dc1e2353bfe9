package main

import (
	"bytes"
	"fmt"
	"math"
	"sync/atomic"
	"time"
)

// A message's text is the marker, the message's number, its send time and padding. Neither server
// uses the marker elsewhere in a frame, so subscribers find the text without decoding JSON.
const (
	marker      = '#'
	fieldDigits = 15
)

// messageText returns the text of a message. The send time counts from the start of the load.
func messageText(number int64, sentAt time.Duration) []byte {
	text := fmt.Appendf(nil, "%c%0*d%0*d", marker, fieldDigits, number, fieldDigits, sentAt.Nanoseconds())
	return append(text, bytes.Repeat([]byte{'x'}, messageBytes-len(text))...)
}

// subscriber checks and counts the messages of one socket.
type subscriber struct {
	index     int64
	sampling  int64 // deliveries per latency sample
	begin     time.Time
	delivered *tally
	received  atomic.Int64 // also the number of the next message
}

// receive fails unless the JSON object contains the next message.
func (s *subscriber) receive(object []byte) error {
	start := bytes.IndexByte(object, marker)
	if start < 0 || len(object) <= start+messageBytes || object[start+messageBytes] != '"' {
		return fmt.Errorf("unexpected frame %s", object)
	}
	fields := object[start+1:]
	number, expected := decimal(fields[:fieldDigits]), s.received.Load()
	switch {
	case number < expected:
		return fmt.Errorf("duplicated message: received %d, expected %d", number, expected)
	case number > expected:
		return fmt.Errorf("missing or reordered message: received %d, expected %d", number, expected)
	}
	// The index spreads the samples over all messages.
	if (number+s.index)%s.sampling == 0 {
		s.delivered.done(s.begin.Add(time.Duration(decimal(fields[fieldDigits : 2*fieldDigits]))))
	}
	s.received.Store(expected + 1)
	return nil
}

// audience is all subscribers of a channel.
type audience []*subscriber

func (a audience) deliveries() (sum int64) {
	for _, subscriber := range a {
		sum += subscriber.received.Load()
	}
	return sum
}

// slowest returns the number of messages that every subscriber has received.
func (a audience) slowest() int64 {
	least := int64(math.MaxInt64)
	for _, subscriber := range a {
		least = min(least, subscriber.received.Load())
	}
	return least
}

// decimal parses digits without allocating.
func decimal(digits []byte) (value int64) {
	for _, digit := range digits {
		value = value*10 + int64(digit-'0')
	}
	return value
}
