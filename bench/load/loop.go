//go:build linux

package main

import (
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"
)

// wire is implemented by each protocol; the loop calls all its methods.
type wire interface {
	// appendRequest adds the next request of slot i of c, which its token identifies.
	appendRequest(dst []byte, c *conn, i int, token uint32, now int64) []byte
	// next finds the first answer in data; size 0 if it is incomplete. It may add to c.out.
	next(c *conn, data []byte) (a answer, size int, err error)
	// answered handles the answer to slot i of c.
	answered(c *conn, i int, a *answer, now int64) verdict
}

// answer is one decoded answer; header and body are valid until the next read.
type answer struct {
	// The frame is not an answer, but a ping or another message of the protocol.
	skip   bool
	token  uint32
	code   int
	header []byte
	body   []byte
}

// verdict is the result of an answer.
type verdict struct {
	messages int
	// If not empty, the request failed and is counted under this name.
	failure string
	// The slot sends no more requests.
	over bool
}

// loop keeps the connections busy and counts the answers.
type loop struct {
	o      *options
	wire   wire
	poll   *poller
	conns  []*conn
	alive  int
	flying int
	// ns of now(); zero until the phase begins.
	start, measured, end, ended int64
	over                        bool
	count                       int64
	messages, allMessages       int64
	cpuBefore, cpu              time.Duration
	times                       histogram
	errors                      map[string]int64
	// Slots that pause after a failure, in the order in which they may send again.
	resting []rest
	stopped atomic.Bool
	// Requests in flight at the end may take long; they do not count as failures.
	abandons bool
}

// rest is the pause of a slot until a time in ns.
type rest struct {
	conn  *conn
	slot  int32
	until int64
}

// failurePause is the pause of a slot after a failure. It limits the request rate to a peer that
// refuses everything at once.
const failurePause = 10 * time.Millisecond

var origin = time.Now()

// now returns ns of a monotonic clock.
func now() int64 { return int64(time.Since(origin)) }

// newLoop takes over the connections; slots is the number of slots of each.
func newLoop(o *options, w wire, sockets []int, slots func(id int) int) (*loop, error) {
	p, err := newPoller()
	if err != nil {
		return nil, err
	}
	l := &loop{o: o, wire: w, poll: p, alive: len(sockets), errors: map[string]int64{}}
	for id, fd := range sockets {
		l.conns = append(l.conns, newConn(id, fd, slots(id)))
		if err := p.watch(fd, id, false, false); err != nil {
			return nil, fmt.Errorf("epoll_ctl: %w", err)
		}
	}
	return l, nil
}

// run sends until the time is over or all slots have finished, then waits for the last answers.
func (l *loop) run() (*result, error) {
	l.stopOnSignal()
	l.start = now()
	l.end = l.start + int64(l.o.warmUp+l.o.duration)
	for _, c := range l.conns {
		l.refill(c, l.start)
	}
	for at := l.start; !l.finished(at); at = now() {
		l.wake(at)
		events, err := l.poll.wait(l.nextTime() - at)
		if err != nil {
			return nil, err
		}
		for i := range events {
			l.serve(l.conns[events[i].Fd])
		}
	}
	if l.flying > 0 && !l.abandons {
		l.errors["no answer"] += int64(l.flying)
	}
	found := newResult(l.messages, time.Duration(l.ended-l.measured), l.cpu, &l.times, l.errors)
	found.AllMessages = l.allMessages
	return found, nil
}

// stopOnSignal lets Ctrl-C end the run early, with a result.
func (l *loop) stopOnSignal() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		<-signals
		l.stopped.Store(true)
	}()
}

// finished switches from the warm-up to the measurement and then to the end; true when all answers have
// arrived or timed out.
func (l *loop) finished(at int64) bool {
	if l.measured == 0 && at >= l.start+int64(l.o.warmUp) {
		l.measured, l.cpuBefore = at, cpuTime()
		l.end = at + int64(l.o.duration)
		l.messages, l.times = 0, histogram{}
		l.errors = map[string]int64{}
	}
	idle := l.alive == 0 || l.flying == 0 && len(l.resting) == 0
	if !l.over && (idle || at >= l.end || l.stopped.Load() || l.enough()) {
		l.finish(at)
	}
	return l.over && (l.flying == 0 || l.abandons || at >= l.ended+int64(l.o.patience))
}

// finish ends the measurement.
func (l *loop) finish(at int64) {
	if l.measured == 0 {
		l.measured, l.cpuBefore = l.start, 0
	}
	l.over, l.ended, l.cpu = true, at, cpuTime()-l.cpuBefore
}

func (l *loop) enough() bool { return l.count > 0 && l.messages >= l.count }

// nextTime returns the time of the loop's next task that does not depend on input.
func (l *loop) nextTime() int64 {
	if l.over {
		return l.ended + int64(l.o.patience)
	}
	next := l.end
	if l.measured == 0 {
		next = l.start + int64(l.o.warmUp)
	}
	if len(l.resting) > 0 {
		next = min(next, l.resting[0].until)
	}
	return next
}

// wake ends the pauses that are over.
func (l *loop) wake(at int64) {
	for len(l.resting) > 0 && l.resting[0].until <= at {
		r := l.resting[0]
		l.resting = l.resting[1:]
		if r.conn.closed {
			continue
		}
		r.conn.free = append(r.conn.free, r.slot)
		l.refill(r.conn, at)
	}
}

// serve reads the answers on one connection and refills its free slots.
func (l *loop) serve(c *conn) {
	if c.closed {
		return
	}
	err := c.read()
	at := now()
	if err == nil {
		err = l.parse(c, at)
	}
	if err != nil {
		l.lose(c, err)
		return
	}
	l.refill(c, at)
}

// parse handles all complete answers in the buffer.
func (l *loop) parse(c *conn, at int64) error {
	for c.at < c.end {
		a, size, err := l.wire.next(c, c.in[c.at:c.end])
		if err != nil || size == 0 {
			return err
		}
		c.at += size
		if !a.skip {
			l.take(c, &a, at)
		}
	}
	return nil
}

// take counts one answer and frees its slot.
func (l *loop) take(c *conn, a *answer, at int64) {
	i, s := c.find(a.token)
	if s == nil {
		l.errors["answer to nothing in flight"]++
		return
	}
	s.busy = false
	l.flying--
	found := l.wire.answered(c, i, a, at)
	switch {
	case found.over:
	case found.failure != "":
		l.resting = append(l.resting, rest{c, int32(i), at + int64(failurePause)})
	default:
		c.free = append(c.free, int32(i))
	}
	if found.failure != "" {
		l.fail(found.failure, a)
		return
	}
	l.allMessages += int64(found.messages)
	if !l.over {
		l.messages += int64(found.messages)
		l.times.add(at - s.since)
	}
}

// fail counts a failure and prints the first one of each kind.
func (l *loop) fail(name string, a *answer) {
	if l.errors[name] == 0 {
		warn("failure %s: %.300s", name, append(append([]byte{}, a.header...), a.body...))
	}
	l.errors[name]++
}

// refill sends on every free slot of a connection, with one write.
func (l *loop) refill(c *conn, at int64) {
	if !l.over {
		for len(c.free) > 0 {
			l.send(c, at)
		}
	}
	l.flush(c)
}

// send adds one request.
func (l *loop) send(c *conn, at int64) {
	i, s := c.take(at)
	c.out = l.wire.appendRequest(c.out, c, i, s.token, at)
	l.flying++
}

func (l *loop) flush(c *conn) {
	if len(c.out) == 0 && !c.waiting {
		return
	}
	if err := c.flush(l.poll); err != nil {
		l.lose(c, err)
	}
}

// lose closes a connection and fails its requests in flight.
func (l *loop) lose(c *conn, err error) {
	if c.closed {
		return
	}
	c.closed = true
	l.alive--
	_ = syscall.Close(c.fd)
	lost := int64(0)
	for i := range c.slots {
		if c.slots[i].busy {
			c.slots[i].busy = false
			lost++
		}
	}
	c.free = c.free[:0]
	l.flying -= int(lost)
	l.errors["lost connection"] += max(lost, 1)
	warn("connection %d, with %d in flight: %s", c.id, lost, shortText(err))
}
