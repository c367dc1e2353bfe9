package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestSubscriberAcceptsOnlyTheNextMessage(t *testing.T) {
	for _, test := range []struct {
		numbers []int64
		want    string
	}{
		{[]int64{0, 1, 2}, "<nil>"},
		{[]int64{1}, "missing or reordered"},
		{[]int64{0, 2, 1}, "missing or reordered"},
		{[]int64{0, 1, 1}, "duplicated"},
	} {
		s := subscriber{sampling: 1, delivered: &tally{}}
		var err error
		for i := 0; i < len(test.numbers) && err == nil; i++ {
			err = s.receive(fmt.Appendf(nil, `{"message":"%s"}`, messageText(test.numbers[i], 0)))
		}
		if !strings.HasPrefix(fmt.Sprint(err), test.want) {
			t.Errorf("messages %v: got %v, want %s", test.numbers, err, test.want)
		}
	}
}

func TestSubscriberRejectsOtherFrames(t *testing.T) {
	truncated := fmt.Sprintf(`{"message":"%s","seq":1}`, messageText(0, 0)[:messageBytes-1])
	for _, object := range []string{"", `{"type":"error"}`, truncated} {
		s := subscriber{sampling: 1, delivered: &tally{}}
		if s.receive([]byte(object)) == nil {
			t.Errorf("accepted %q", object)
		}
	}
}
