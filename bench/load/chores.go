//go:build linux

package main

import (
	"fmt"
	"math/rand"
	"strings"
	"sync/atomic"
	"time"
)

// chores is the work that runs beside a crowd, by the value of --chore. Each returns how much it has done.
var chores = map[string]func(*rocketCrowd) (int64, error){
	"fill":    (*rocketCrowd).fill,
	"replay":  (*rocketCrowd).replay,
	"connect": (*rocketCrowd).connect,
}

// chore runs `load chore`.
func chore(o *options) (*result, error) {
	begin := time.Now()
	count, err := chores[o.chore](&rocketCrowd{o: o})
	return newResult(count, time.Since(begin), cpuTime(), &histogram{}, nil), err
}

// paced calls `work` --count times, at --rate if there is one.
func (r *rocketCrowd) paced(atOnce int, work func(int) error) (int64, error) {
	begin := time.Now()
	return r.o.count, each(int(r.o.count), atOnce, func(n int) error {
		if r.o.rate > 0 {
			time.Sleep(time.Until(begin.Add(asTime(float64(n) / r.o.rate))))
		}
		return work(n)
	})
}

// fill sends keyed messages to --topic. With --due they are timers.
func (r *rocketCrowd) fill() (int64, error) {
	l, err := r.producer(0)
	if err == nil {
		err = createTopicOn(l, r.o.topic, r.o.queues, "")
	}
	if err != nil {
		return 0, err
	}
	body, due := randomBody(r.o.size), time.Now().Add(asTime(r.o.due))
	return r.paced(r.o.inFlight, func(n int) error {
		timer, done := "", make(chan struct{})
		if r.o.due > 0 {
			timer = fmt.Sprintf(`\u0002TIMER_DELIVER_MS\u0001%d`, due.Add(asTime(rand.Float64()*r.o.spread)).UnixMilli())
		}
		r.sendWith(timer, r.o.topic, n%r.o.queues, n, body, func() { close(done) })
		select {
		case <-done:
			return nil
		case <-time.After(routeTimeout):
			return fmt.Errorf("a send was not acknowledged in %v", routeTimeout)
		}
	})
}

// replay reads --topic from its beginning, flat out, for up to --seconds. It counts what --filter rejects, too.
func (r *rocketCrowd) replay() (int64, error) {
	l, err := r.dial(4 * readBytes)
	if err != nil {
		return 0, err
	}
	var passed atomic.Int64
	kind, expression, _ := strings.Cut(r.o.filter, ":")
	end := time.Now().Add(r.o.duration)
	err = each(r.o.queues, r.o.queues, func(queue int) error {
		for offset, last := int64(0), int64(1); offset < last && time.Now().Before(end); {
			a := l.ask(codePull, nil, `"consumerGroup":"%s","topic":"%s","queueId":"%d","queueOffset":"%d",`+
				`"commitOffset":"0","maxMsgNums":"32","sysFlag":"%d","suspendTimeoutMillis":"0","subscription":"%s",`+
				`"expressionType":"%s","subVersion":"1"`, r.o.group, r.o.topic, queue, offset, pullSubscription, expression, kind)
			if err := a.unless("pull", answerOK, answerNotFound, answerRetry, answerOffsetMoved); err != nil {
				return err
			}
			passed.Add(a.number("nextBeginOffset") - offset)
			offset, last = a.number("nextBeginOffset"), a.number("maxOffset")
		}
		return nil
	})
	return passed.Load(), err
}

// connect starts --count consumers; consumer n is in group n of --groups, whose names begin with --group.
func (r *rocketCrowd) connect() (int64, error) {
	return r.paced(int(r.o.count), func(n int) error {
		_, err := r.newcomer(n).start(true)
		return err
	})
}

func (r *rocketCrowd) newcomer(n int) *pushConsumer {
	return &pushConsumer{crowd: r, client: fmt.Sprintf("127.0.0.1@%d-%d", origin.UnixMilli(), n),
		group: fmt.Sprintf("%s-%d", r.o.group, n%r.o.groups), topic: r.o.topic, arrived: func([]byte) {}}
}
