//go:build linux

package main

import (
	"encoding/binary"
	"fmt"
	"sync"
)

// Connections that send, to one topic and to many.
const fewProducers, manyProducers = 4, 16

// fleet is a flow through --topics topics, each with its own consumer group, and --connections consumers
// in all. A send counts as acknowledged when its consumer has the response to its ack, so --in-flight limits
// the messages on their whole way, and the consumers cannot fall behind.
//
// Variants: pull (the default), pop, and grpc through the proxy at --address.
type fleet struct {
	o       *options
	tally   *tally
	leader  broker
	clients fleetClients
	arrived func([]byte)

	lock sync.Mutex
	// The messages on their way, by sequence number.
	open map[int]func()
	// The last delivered offset, by topic and queue.
	offsets map[[2]int]int
}

// fleetClients are the producers and consumers of one protocol.
type fleetClients interface {
	send(producer, topic, queue, sequence int, body []byte)
	// consume starts the consumer with this number; it reads topic number % --topics.
	consume(number int) error
}

// delivery is a received message. `ack` calls its argument when the message is settled.
type delivery struct {
	queue, offset int
	body          []byte
	ack           func(then func())
}

func newFleet(o *options, t *tally) (system, error) {
	brokers, err := findBrokers(o)
	if err != nil {
		return nil, err
	}
	f := &fleet{o: o, tally: t, leader: brokers[0], open: map[int]func(){}, offsets: map[[2]int]int{}}
	if err := f.create(); err != nil {
		return nil, err
	}
	connect := newClassicFleet
	if o.variant == "grpc" {
		connect = newGrpcFleet
	}
	f.clients, err = connect(f)
	return f, err
}

func (f *fleet) topic(n int) string { return fmt.Sprintf("%s-%d", f.o.topic, n) }
func (f *fleet) group(n int) string { return fmt.Sprintf("%s-group-%d", f.o.topic, n) }

func (f *fleet) producers() int {
	if f.o.topics == 1 {
		return fewProducers
	}
	return manyProducers
}

// queueIDs returns the queues for each of which a consumer has a pop; -1 stands for all.
func (f *fleet) queueIDs() (ids []int) {
	if !f.o.fifo {
		return []int{-1}
	}
	for id := range f.o.queues {
		ids = append(ids, id)
	}
	return ids
}

// create makes the topics and the consumer groups.
func (f *fleet) create() error {
	l, err := dialLink(f.leader.address, readBytes, func(error) {})
	if err != nil {
		return err
	}
	defer l.close()
	kind := map[bool]string{false: "NORMAL", true: "FIFO"}[f.o.fifo]
	return each(f.o.topics, 32, func(n int) error {
		if err := createTopicOn(l, f.topic(n), f.o.queues, `,"attributes":"+message.type=`+kind+`"`); err != nil {
			return err
		}
		group := fmt.Appendf(nil, `{"groupName":%q,"consumeMessageOrderly":%t}`, f.group(n), f.o.fifo)
		return l.ask(codeCreateGroup, group, `"ReqT":"0"`).unless("create group", answerOK)
	})
}

func (f *fleet) removeTopic() error { return nil }

func (f *fleet) join(_ string, arrived func([]byte)) (func(), error) {
	f.arrived = arrived
	return func() {}, each(f.o.connections, 8, f.clients.consume)
}

// send uses the topics in turn. Each of many topics has one producer.
func (f *fleet) send(body []byte, sequence int, acknowledged func()) {
	f.lock.Lock()
	f.open[sequence] = acknowledged
	f.lock.Unlock()
	topic, producer := sequence%f.o.topics, sequence
	if f.o.topics > 1 {
		producer = topic
	}
	f.clients.send(producer%f.producers(), topic, sequence/f.o.topics%f.o.queues, sequence, body)
}

// deliver consumes the messages of one response. With --fifo each waits until the one before it is settled.
func (f *fleet) deliver(topic int, messages []delivery) {
	for i, m := range messages {
		f.arrived(m.body)
		if !f.o.fifo {
			m.ack(func() { f.settled(m.body) })
			continue
		}
		f.lock.Lock()
		queue := [2]int{topic, m.queue}
		if m.offset < f.offsets[queue] {
			f.tally.problem("out of order")
		}
		f.offsets[queue] = m.offset
		f.lock.Unlock()
		m.ack(func() { f.settled(m.body); f.deliver(topic, messages[i+1:]) })
		return
	}
}

func (f *fleet) settled(body []byte) {
	sequence := int(binary.BigEndian.Uint64(body))
	f.lock.Lock()
	acknowledged := f.open[sequence]
	delete(f.open, sequence)
	f.lock.Unlock()
	if acknowledged != nil {
		acknowledged()
	}
}

// classicFleet makes the requests of `rocketMQ` at the leader.
type classicFleet struct {
	*fleet
	senders []*rocketMQ
}

func newClassicFleet(f *fleet) (fleetClients, error) {
	c := &classicFleet{fleet: f}
	for range f.producers() {
		l, err := dialLink(f.leader.address, readBytes, f.tally.fail)
		if err != nil {
			return nil, err
		}
		c.senders = append(c.senders, &rocketMQ{o: f.o, tally: f.tally, leader: f.leader, sends: l})
	}
	return c, nil
}

func (c *classicFleet) send(producer, topic, queue, sequence int, body []byte) {
	c.senders[producer].sendTo(c.topic(topic), queue, sequence, body, func() {})
}

// consume shares the queues among the members of a group that pulls.
func (c *classicFleet) consume(number int) error {
	l, err := dialLink(c.leader.address, 16<<10, c.tally.fail)
	if err != nil {
		return err
	}
	topic := number % c.o.topics
	consumer := &rocketConsumer{c.senders[0], l, c.group(topic), c.topic(topic), func(m []delivery) { c.deliver(topic, m) }}
	if c.o.variant == "pop" {
		for _, id := range c.queueIDs() {
			consumer.pop(id)
		}
		return nil
	}
	for queue := number / c.o.topics; queue < c.o.queues; queue += c.o.connections / c.o.topics {
		consumer.pull(queue, "0")
	}
	return nil
}
