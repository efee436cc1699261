//go:build linux

package main

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand"
	"os"
	"runtime/debug"
	"slices"
	"time"
)

const (
	// A flow fails if no acknowledgement and no message arrives for this time.
	stallTimeout = 20 * time.Second
	pollPause    = 2 * time.Millisecond
	// A flow at a fixed rate sends the messages that are due once in this time.
	tick = time.Millisecond
)

// system is a client of RocketMQ or NATS, for one topic that it has created. It passes errors to
// tally.fail, and may call `acknowledged` and `arrived` from any goroutine.
type system interface {
	send(body []byte, sequence int, acknowledged func())
	// join prepares a new consumer group, which reads from the first message after `start`.
	join(group string, arrived func(body []byte)) (start func(), err error)
	// removeTopic deletes the topic if an idle one costs the servers CPU time.
	removeTopic() error
}

// systems has the constructor and the variants of each value of --system.
var systems = map[string]struct {
	connect  func(*options, *tally) (system, error)
	variants []string
}{
	"rocketmq": {newRocketMQ, []string{"", "pop"}},
	"fleet":    {newFleet, []string{"", "pop", "grpc"}},
	"nats":     {newJetStream, []string{"", "ack-all"}},
}

// flowRun sends messages and consumes them in one process. A body starts with its sequence number and
// its send time in ns since 1970, 8 bytes each.
type flowRun struct {
	o      *options
	system system
	tally  *tally
	filler []byte
	sent   int
}

func newFlowRun(o *options) (*flowRun, error) {
	debug.SetGCPercent(800)
	r := &flowRun{o: o, tally: newTally(o.groups), filler: randomBody(o.size)}
	var err error
	r.system, err = systems[o.system].connect(o, r.tally)
	return r, err
}

// randomBody returns bytes that no system can compress.
func randomBody(size int) []byte {
	body := make([]byte, size)
	rand.New(rand.NewSource(1)).Read(body)
	return body
}

// flow runs `load flow`. It ends when each group has received each message.
func flow(o *options) (*result, error) {
	r, err := newFlowRun(o)
	if err != nil {
		return nil, err
	}
	start, err := r.join()
	if err != nil {
		return nil, err
	}
	start()
	if err := r.produce(o.warmUp); err != nil {
		return nil, err
	}
	work := r.produce
	if o.idle {
		work = r.wait
	}
	found, err := r.measure(func() error { return work(o.duration) })
	if err != nil || o.groups == 0 {
		return found, err
	}
	return found, r.system.removeTopic()
}

// backlog runs `load backlog`: new groups read the --count messages that a flow without groups has sent.
func backlog(o *options) (*result, error) {
	r, err := newFlowRun(o)
	if err != nil {
		return nil, err
	}
	start, err := r.join()
	if err != nil {
		return nil, err
	}
	r.tally.untimed = true
	return r.measure(func() error {
		r.sent = int(o.count)
		start()
		return r.tally.await(r.sent)
	})
}

// join creates the consumer groups; the returned function starts all of them.
func (r *flowRun) join() (func(), error) {
	starts := make([]func(), r.o.groups)
	for i := range starts {
		var err error
		group := fmt.Sprintf("%s-%d-%d", r.o.group, origin.UnixMilli(), i)
		if starts[i], err = r.system.join(group, func(body []byte) { r.tally.arrive(i, body) }); err != nil {
			return nil, fmt.Errorf("consumer group %s: %w", group, err)
		}
	}
	return func() {
		for _, start := range starts {
			start()
		}
	}, nil
}

// measure runs `work` between the two pauses in which the caller reads the servers' CPU time.
func (r *flowRun) measure(work func() error) (*result, error) {
	r.pause("begin")
	r.tally.resetLatencies()
	before, begin, cpuBefore := r.sent, time.Now(), cpuTime()
	if err := work(); err != nil {
		return nil, err
	}
	found := r.tally.result(r.sent-before, time.Since(begin), cpuTime()-cpuBefore)
	found.AllMessages = int64(r.sent)
	r.pause("end")
	return found, nil
}

// pause prints a word and waits for a line of input, if --pause is set.
func (r *flowRun) pause(word string) {
	if r.o.pause {
		fmt.Println(word)
		bufio.NewScanner(os.Stdin).Scan()
	}
}

// produce sends for `span`, but at most --count messages, and waits until all have arrived. At a fixed
// rate a message's latency counts from the tick in which it was due, however long the window was full.
func (r *flowRun) produce(span time.Duration) error {
	window := make(chan struct{}, r.o.inFlight)
	acknowledged := func() { r.tally.expect(-1); <-window }
	limit := cmp.Or(int(r.o.count), math.MaxInt)
	if r.o.rate > 0 {
		limit = min(limit, int(math.Round(span.Seconds()*r.o.rate)))
	}
	begin := time.Now()
	for n := 0; n < limit && (r.o.rate > 0 || time.Since(begin) < span); n++ {
		if err := r.enter(window); err != nil {
			return err
		}
		due := time.Now()
		if r.o.rate > 0 {
			due = begin.Add(asTime(float64(n) / r.o.rate).Truncate(tick))
			time.Sleep(time.Until(due))
		}
		body := slices.Clone(r.filler)
		binary.BigEndian.PutUint64(body, uint64(r.sent))
		binary.BigEndian.PutUint64(body[8:], uint64(due.UnixNano()))
		r.tally.expect(1)
		r.system.send(body, r.sent, acknowledged)
		r.sent++
	}
	return r.tally.await(r.sent)
}

// wait lets the consumers wait. Each second counts as a message, so that costs are those of a second.
func (r *flowRun) wait(span time.Duration) error {
	time.Sleep(span)
	err := r.tally.await(r.sent)
	r.sent += int(span.Seconds())
	return err
}

// enter takes a place in the window of unacknowledged sends.
func (r *flowRun) enter(window chan struct{}) error {
	select {
	case window <- struct{}{}:
		return nil
	default:
	}
	select {
	case window <- struct{}{}:
		return nil
	case err := <-r.tally.failure:
		return err
	case <-time.After(stallTimeout):
		return fmt.Errorf("no send was acknowledged for %v", stallTimeout)
	}
}
