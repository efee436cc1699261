//go:build linux

package main

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	// Pops in flight per consumer group.
	concurrentPops = 4
	invisibleMs    = 30_000
	// Bits of a pull's sysFlag: commit the offset, wait for messages, use the header's subscription.
	pullFlags = 1 | 2 | pullSubscription
	waitMs    = 15_000
	// Positions in a record whose hosts have IPv4 addresses.
	recordQueueAt    = 12
	recordOffsetAt   = 20
	recordBodySizeAt = 84
)

// rocketMQ makes the requests of Java's client: one send per message, and one long-polling pull per queue.
//
// The variant pop has one acknowledgement per message. With --address the sends enter at that broker.
type rocketMQ struct {
	o      *options
	tally  *tally
	leader broker
	sends  *link
}

func newRocketMQ(o *options, t *tally) (system, error) {
	brokers, err := findBrokers(o)
	if err != nil {
		return nil, err
	}
	if err := ensureTopic(o, brokers); err != nil {
		return nil, err
	}
	r := &rocketMQ{o: o, tally: t, leader: brokers[0]}
	r.sends, err = dialLink(cmp.Or(o.address, r.leader.address), 4*readBytes, t.fail)
	return r, err
}

func (r *rocketMQ) removeTopic() error { return nil }

func (r *rocketMQ) send(body []byte, sequence int, acknowledged func()) {
	r.sendTo(r.o.topic, sequence%r.o.queues, sequence, body, acknowledged)
}

func (r *rocketMQ) sendTo(topic string, queue, sequence int, body []byte, acknowledged func()) {
	key := fmt.Sprintf("%016X%016X", origin.UnixNano(), sequence)
	handle := func(a *answer) error {
		err := a.unless("send", answerOK)
		if err == nil {
			acknowledged()
		}
		return err
	}
	r.sends.call(codeSend, body, handle, `"a":"%s","b":"%s","c":"TBW102","d":"4","e":"%d","f":"0","g":"%d",`+
		`"h":"0","i":"UNIQ_KEY\u0001%s\u0002WAIT\u0001true","j":"0","k":"false","m":"false"`,
		r.o.group, topic, queue, time.Now().UnixMilli(), key)
}

func (r *rocketMQ) join(group string, arrived func([]byte)) (func(), error) {
	l, err := dialLink(r.leader.address, 4*readBytes, r.tally.fail)
	c := &rocketConsumer{r, l, group, r.o.topic, func(messages []delivery) {
		for _, m := range messages {
			m.ack(func() {})
			arrived(m.body)
		}
	}}
	return c.start, err
}

// rocketConsumer is a member of a consumer group.
type rocketConsumer struct {
	*rocketMQ
	link         *link
	group, topic string
	deliver      func([]delivery)
}

func (c *rocketConsumer) start() {
	if c.o.variant == "pop" {
		for range concurrentPops {
			c.pop(-1)
		}
		return
	}
	for queue := range c.o.queues {
		c.pull(queue, "0")
	}
}

// pull commits the offset, waits for the messages from there on, and pulls again.
func (c *rocketConsumer) pull(queue int, offset string) {
	handle := func(a *answer) error {
		if err := a.unless("pull", answerOK, answerNotFound, answerRetry); err != nil {
			return err
		}
		c.pull(queue, a.field("nextBeginOffset"))
		return c.deliverAll(a.body, func(_, _ int) func(func()) { return func(then func()) { then() } })
	}
	c.link.call(codePull, nil, handle, `"consumerGroup":"%s","topic":"%s","queueId":"%d","queueOffset":"%s",`+
		`"commitOffset":"%[4]s","maxMsgNums":"%d","sysFlag":"%d","suspendTimeoutMillis":"%d",`+
		`"subscription":"*","expressionType":"TAG","subVersion":"0"`,
		c.group, c.topic, queue, offset, c.o.pullBatch, pullFlags, waitMs)
}

// deliverAll passes on the records of a response, each with the ack that `ackOf` returns for it.
func (c *rocketConsumer) deliverAll(records []byte, ackOf func(queue, offset int) func(then func())) error {
	var messages []delivery
	err := eachRecord(records, func(queue, offset int, body []byte) {
		messages = append(messages, delivery{queue, offset, body, ackOf(queue, offset)})
	})
	c.deliver(messages)
	return err
}

// pop waits for messages of a queue (-1: of any), acknowledges each, and pops again.
func (c *rocketConsumer) pop(queueID int) {
	handle := func(a *answer) error {
		if err := a.unless("pop", answerOK, answerNotFound, answerPollingTimeout); err != nil {
			return err
		}
		defer c.pop(queueID)
		firstOffsets, popTime, reviveQueue := map[int]int{}, a.field("popTime"), a.field("reviveQid")
		return c.deliverAll(a.body, func(queue, offset int) func(func()) {
			if _, known := firstOffsets[queue]; !known {
				firstOffsets[queue] = offset
			}
			return func(then func()) {
				c.tally.expect(1)
				c.link.call(codeAck, nil, c.acknowledged(then), `"consumerGroup":"%s","topic":"%s","queueId":"%d",`+
					`"offset":"%d","extraInfo":"%d %s %d %s 0 %s %[3]d %[4]d"`, c.group, c.topic, queue,
					offset, firstOffsets[queue], popTime, invisibleMs, reviveQueue, c.leader.name)
			}
		})
	}
	c.link.call(codePop, nil, handle, `"consumerGroup":"%s","topic":"%s","queueId":"%d","maxMsgNums":"%d",`+
		`"invisibleTime":"%d","pollTime":"%d","bornTime":"%d","initMode":"0","expType":"TAG","exp":"*",`+
		`"order":"%t"`, c.group, c.topic, queueID, c.o.pullBatch, invisibleMs, waitMs, time.Now().UnixMilli(), c.o.fifo)
}

func (c *rocketConsumer) acknowledged(then func()) func(*answer) error {
	return func(a *answer) error {
		if err := a.unless("acknowledgement", answerOK); err != nil {
			return err
		}
		then()
		c.tally.expect(-1)
		return nil
	}
}

// unless returns an error that names the request, unless the response has one of the codes.
func (a *answer) unless(request string, codes ...int) error {
	if slices.Contains(codes, a.code) {
		return nil
	}
	return fmt.Errorf("%s: %s", request, a.remark())
}

var errHalfRecord = errors.New("half a record")

// eachRecord calls `visit` with the queue, the queue offset and the body of each record.
func eachRecord(records []byte, visit func(queue, offset int, body []byte)) error {
	for len(records) > 0 {
		if len(records) < recordLeast {
			return errHalfRecord
		}
		size := int(binary.BigEndian.Uint32(records))
		bodySize := int(binary.BigEndian.Uint32(records[recordBodySizeAt:]))
		if size < recordLeast+bodySize || size > len(records) {
			return errHalfRecord
		}
		queue := binary.BigEndian.Uint32(records[recordQueueAt:])
		offset := binary.BigEndian.Uint64(records[recordOffsetAt:])
		visit(int(queue), int(offset), records[recordBodySizeAt+4:][:bodySize])
		records = records[size:]
	}
	return nil
}
