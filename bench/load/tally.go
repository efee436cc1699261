//go:build linux

package main

import (
	"encoding/binary"
	"fmt"
	"maps"
	"sync"
	"time"
)

// maxSequence is far above what a flow can send; a body with a higher number is not from a flow.
const maxSequence = 1 << 30

// tally records which messages of a flow each consumer group has received. It is safe for concurrent use.
type tally struct {
	failure chan error // the first error of any goroutine
	untimed bool       // the messages are old, so their age is no latency

	lock      sync.Mutex
	open      int      // requests without a response
	seen      [][]bool // by group and sequence number
	distinct  int
	problems  map[string]int64
	latencies histogram
}

func newTally(groups int) *tally {
	return &tally{failure: make(chan error, 1), seen: make([][]bool, groups), problems: map[string]int64{}}
}

// fail ends the flow with an error; nil has no effect.
func (t *tally) fail(err error) {
	if err != nil {
		select {
		case t.failure <- err:
		default:
		}
	}
}

// problem counts an error that does not end the flow.
func (t *tally) problem(text string) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.problems[text]++
}

// expect changes the number of responses that the flow still waits for.
func (t *tally) expect(responses int) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.open += responses
}

// arrive records that a group has received a message.
func (t *tally) arrive(group int, body []byte) {
	if len(body) < sequenceDigits || binary.BigEndian.Uint64(body) >= maxSequence {
		t.fail(fmt.Errorf("received a message that no flow has sent: %.32q", body))
		return
	}
	sequence := int(binary.BigEndian.Uint64(body))
	t.lock.Lock()
	defer t.lock.Unlock()
	if short := sequence + 1 - len(t.seen[group]); short > 0 {
		t.seen[group] = append(t.seen[group], make([]bool, short)...)
	}
	if t.seen[group][sequence] {
		t.problems["delivered twice"]++
		return
	}
	t.seen[group][sequence] = true
	t.distinct++
	if !t.untimed {
		t.latencies.add(time.Now().UnixNano() - int64(binary.BigEndian.Uint64(body[8:])))
	}
}

// outstanding returns the missing responses, and the deliveries that are missing after `sent` messages.
func (t *tally) outstanding(sent int) (responses, deliveries int) {
	t.lock.Lock()
	defer t.lock.Unlock()
	return t.open, sent*len(t.seen) - t.distinct
}

// await returns when all requests have a response and each group has each of the `sent` messages.
func (t *tally) await(sent int) error {
	last, progress := -1, time.Now()
	for {
		responses, deliveries := t.outstanding(sent)
		switch {
		case len(t.failure) > 0:
			return <-t.failure
		case responses == 0 && deliveries == 0:
			return nil
		case responses+deliveries != last:
			last, progress = responses+deliveries, time.Now()
		case time.Since(progress) > stallTimeout:
			return fmt.Errorf("%d messages were sent, but %d responses and %d deliveries did not arrive in %v",
				sent, responses, deliveries, stallTimeout)
		}
		time.Sleep(pollPause)
	}
}

func (t *tally) resetLatencies() {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.latencies = histogram{}
}

// result reports the latencies from send to consumer, and the problems as errors.
func (t *tally) result(messages int, took, cpu time.Duration) *result {
	t.lock.Lock()
	defer t.lock.Unlock()
	return newResult(int64(messages), took, cpu, &t.latencies, maps.Clone(t.problems))
}
