//go:build linux

package main

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

// crowdRun sends at a fixed rate. A latency counts from the tick in which the message was due.
type crowdRun struct {
	o     *options
	begin time.Time

	lock sync.Mutex
	// By sequence number; 0 until it has happened.
	sent, acknowledged, arrived []time.Duration
}

// window has the figures of the messages that were due between two lines of input. Times are the median,
// p99, p99.9 and the maximum in ms; what has not happened counts with the time that it has waited.
type window struct {
	Messages int       `json:"messages"`
	Missing  int       `json:"missing"`
	Late     []float64 `json:"late_ms"`
	Publish  []float64 `json:"publish_ms"`
	EndToEnd []float64 `json:"end_to_end_ms"`
	Resumed  int       `json:"resumed"`
	Resume   []float64 `json:"resume_ms"`
}

// crowd runs `load crowd`. It prints "ready", and then one window for each two lines of input.
func crowd(o *options) (*result, error) {
	debug.SetGCPercent(400)
	system := &rocketCrowd{o: o}
	if err := system.create(); err != nil {
		return nil, err
	}
	most := int(o.duration.Seconds() * o.rate)
	r := &crowdRun{o: o, sent: make([]time.Duration, most), acknowledged: make([]time.Duration, most),
		arrived: make([]time.Duration, most)}
	body := randomBody(o.size)
	mark := uint64(origin.UnixNano()) // tells this run's messages from older ones
	binary.BigEndian.PutUint64(body, mark)
	arrived := func(got []byte) {
		if len(got) == len(body) && binary.BigEndian.Uint64(got) == mark {
			r.note(r.arrived, int(binary.BigEndian.Uint64(got[8:])))
		}
	}
	if err := system.join(arrived); err != nil {
		return nil, err
	}
	r.begin = time.Now()
	go r.produce(system, body)
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		first := r.sequenceNow()
		system.resumptions()
		lines.Scan()
		if err := json.NewEncoder(os.Stdout).Encode(r.window(first, r.sequenceNow(), system)); err != nil {
			return nil, err
		}
	}
	return &result{}, nil
}

func (r *crowdRun) produce(system *rocketCrowd, body []byte) {
	for n := range r.sent {
		time.Sleep(time.Until(r.due(n)))
		own := slices.Clone(body)
		binary.BigEndian.PutUint64(own[8:], uint64(n))
		r.note(r.sent, n)
		topic := crowdTopic(rand.Intn(r.o.groups))
		system.send(topic, rand.Intn(r.o.queues), n, own, func() { r.note(r.acknowledged, n) })
	}
}

func (r *crowdRun) due(sequence int) time.Time {
	return r.begin.Add(asTime(float64(sequence) / r.o.rate).Truncate(tick))
}

func (r *crowdRun) sequenceNow() int {
	return min(int(time.Since(r.begin).Seconds()*r.o.rate), len(r.sent))
}

func (r *crowdRun) note(times []time.Duration, sequence int) {
	r.lock.Lock()
	defer r.lock.Unlock()
	if times[sequence] == 0 {
		times[sequence] = max(time.Since(r.due(sequence)), 1)
	}
}

// window waits up to --patience for the messages from `first` to before `end`.
func (r *crowdRun) window(first, end int, system *rocketCrowd) *window {
	for deadline := time.Now().Add(r.o.patience); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		r.lock.Lock()
		isOpen := slices.Contains(r.acknowledged[first:end], 0) || slices.Contains(r.arrived[first:end], 0)
		r.lock.Unlock()
		if !isOpen {
			break
		}
	}
	pauses := system.resumptions()
	w := &window{Messages: end - first, Resumed: len(pauses), Resume: quantilesMs(pauses)}
	w.Late, _ = r.latencies(r.sent, first, end)
	w.Publish, _ = r.latencies(r.acknowledged, first, end)
	w.EndToEnd, w.Missing = r.latencies(r.arrived, first, end)
	return w
}

func (r *crowdRun) latencies(times []time.Duration, first, end int) (quantiles []float64, missing int) {
	r.lock.Lock()
	found := slices.Clone(times[first:end])
	r.lock.Unlock()
	for i, latency := range found {
		if latency == 0 {
			found[i], missing = time.Since(r.due(first+i)), missing+1
		}
	}
	return quantilesMs(found), missing
}

func quantilesMs(times []time.Duration) (found []float64) {
	var h histogram
	for _, t := range times {
		h.add(int64(t))
	}
	for _, q := range []float64{0.5, 0.99, 0.999, 1} {
		found = append(found, round(h.quantile(q)/1e6, 1))
	}
	return found
}

func crowdTopic(n int) string { return fmt.Sprintf("Topic%05d", n) }
func crowdGroup(n int) string { return fmt.Sprintf("group%05d", n) }

// each calls `work` for 0 to count-1, so many at a time, and returns the first error.
func each(count, atOnce int, work func(int) error) error {
	var all sync.WaitGroup
	room, failure := make(chan struct{}, atOnce), make(chan error, 1)
	for n := 0; n < count && len(failure) == 0; n++ {
		room <- struct{}{}
		all.Go(func() {
			if err := work(n); err != nil {
				select {
				case failure <- err:
				default:
				}
			}
			<-room
		})
	}
	all.Wait()
	close(failure)
	return <-failure
}
