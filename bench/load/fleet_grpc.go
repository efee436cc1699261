//go:build linux

package main

import (
	"encoding/binary"
	"fmt"
	"math/rand"
	"net"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	// Java's client waits 3 s. With that, an overloaded server gets repeated sends, and never recovers.
	callTimeout   = 30 * time.Second
	grpcRetry     = 200 * time.Millisecond
	grpcNoMessage = 40401
	grpcWaitS     = 20
	// Values of ClientType.
	grpcProducer, grpcPushConsumer = 1, 2
	// Message groups of a FIFO topic.
	fifoKeys = 256
)

// grpcFleet makes the calls of Java's producer and push consumer: one for each send and each ack, settings on
// a Telemetry stream, a heartbeat every 10 s, routes every 30 s, and assignments every 5 s.
type grpcFleet struct {
	*fleet
	endpoints []byte
	senders   []*channel
	batch     atomic.Uint64 // the size of a receive, from the settings of the server
}

func grpcEndpoints(address string) []byte {
	host, port, _ := net.SplitHostPort(address)
	number, _ := strconv.Atoi(port)
	return slices.Concat(protoNumber(1, 1), protoParts(2, protoText(1, host), protoNumber(2, uint64(number))))
}

// grpcSettings returns a client's first message on its Telemetry stream.
func grpcSettings(kind uint64, endpoints, role []byte) []byte {
	agent := protoParts(7, protoNumber(1, 1), protoText(2, "5.2.0"), protoText(3, "Linux"), protoText(4, "load-host"))
	return protoParts(2, protoNumber(1, kind), protoBytes(2, endpoints), protoBytes(4, protoNumber(1, 3)), role, agent)
}

func newGrpcFleet(f *fleet) (fleetClients, error) {
	g := &grpcFleet{fleet: f, senders: make([]*channel, f.producers()), endpoints: grpcEndpoints(f.o.address)}
	return g, each(f.producers(), fewProducers, func(n int) (err error) {
		var topics, publishing [][]byte
		for topic := n % f.o.topics; topic < f.o.topics; topic += f.producers() {
			topics = append(topics, protoText(2, f.topic(topic)))
			publishing = append(publishing, protoBytes(1, topics[len(topics)-1]))
		}
		g.senders[n], err = g.connect(n, grpcProducer, topics, nil, protoParts(5, publishing...))
		return err
	})
}

// connect starts a client; `group` is the field of its heartbeats, and `role` that of its settings.
func (g *grpcFleet) connect(number int, kind uint64, topics [][]byte, group, role []byte) (*channel, error) {
	c, err := dialChannel(g.o.address, number, g.tally.fail)
	if err != nil {
		return nil, err
	}
	for _, topic := range topics {
		request := slices.Concat(protoBytes(1, topic), protoBytes(2, g.endpoints))
		if err := waitFor("a route", func() error { return grpcError(c.wait("QueryRoute", request)) }); err != nil {
			return nil, err
		}
		g.repeat(c, 30*time.Second, "QueryRoute", request)
	}
	for _, command := range c.wait("Telemetry", grpcSettings(kind, g.endpoints, role)) {
		if _, size := protoFind(protoField(protoField(command, 2), 6), 4); size > 0 {
			g.batch.Store(size)
		}
	}
	g.repeat(c, 10*time.Second, "Heartbeat", slices.Concat(group, protoNumber(2, kind)))
	return c, nil
}

// wait makes a call and returns its first response.
func (c *channel) wait(method string, request []byte) [][]byte {
	done := make(chan [][]byte, 1)
	c.ask(method, callTimeout, request, func(messages [][]byte) {
		if len(done) == 0 {
			done <- messages
		}
	})
	select {
	case messages := <-done:
		return messages
	case <-time.After(callTimeout):
		return nil
	}
}

// repeat makes a call at an interval, from a random moment on.
func (g *grpcFleet) repeat(c *channel, interval time.Duration, method string, request []byte) {
	go func() {
		for time.Sleep(time.Duration(rand.Int63n(int64(interval)))); ; time.Sleep(interval) {
			c.ask(method, callTimeout, request, func(responses [][]byte) { g.failed(method, responses) })
		}
	}()
}

// insist repeats a call until it succeeds. The flow ends if nothing does for `stallTimeout`.
func (g *grpcFleet) insist(c *channel, method string, timeout time.Duration, request []byte, then func([][]byte)) {
	c.ask(method, timeout, request, func(responses [][]byte) {
		if g.failed(method, responses) {
			time.AfterFunc(grpcRetry, func() { g.insist(c, method, timeout, request, then) })
		} else {
			then(responses)
		}
	})
}

func (g *grpcFleet) failed(method string, responses [][]byte) bool {
	err := grpcError(responses)
	if err != nil {
		g.tally.problem(fmt.Sprintf("%s: %v", method, err))
	}
	return err != nil
}

// grpcError returns nil if the status in the responses is a success, or "no message".
func grpcError(responses [][]byte) error {
	for _, response := range responses {
		if status := protoField(response, 1); status != nil {
			if _, code := protoFind(status, 1); code != grpcSent && code != grpcNoMessage {
				return fmt.Errorf("%d %.60s", code, protoField(status, 2))
			}
			return nil
		}
	}
	return fmt.Errorf("no status")
}

func (g *grpcFleet) send(producer, topic, queue, sequence int, body []byte) {
	kind, born := protoNumber(6, 1), time.Now()
	if g.o.fifo {
		kind = slices.Concat(protoNumber(6, 2), protoText(17, "key"+strconv.Itoa(sequence%fifoKeys)))
	}
	system := protoParts(3, protoText(3, fmt.Sprintf("01A2B3C4D5E6F7%04X%016X", os.Getpid()&0xffff, sequence)),
		protoNumber(5, 1), kind, protoParts(7, protoNumber(1, uint64(born.Unix())), protoNumber(2, uint64(born.Nanosecond()))),
		protoText(8, "load-host"), protoNumber(13, uint64(queue)))
	request := protoParts(1, protoBytes(1, protoText(2, g.topic(topic))), system, protoBytes(4, body))
	g.insist(g.senders[producer], "SendMessage", callTimeout, request, func([][]byte) {})
}

func (g *grpcFleet) consume(number int) error {
	n := number % g.o.topics
	topic, group := protoText(2, g.topic(n)), protoText(2, g.group(n))
	all := slices.Concat(protoNumber(1, 1), protoText(2, "*"))
	role := protoParts(6, protoBytes(1, group), protoParts(2, protoBytes(1, topic), protoBytes(2, all)))
	c, err := g.connect(len(g.senders)+number, grpcPushConsumer, [][]byte{topic}, protoBytes(1, group), role)
	if err != nil {
		return err
	}
	g.repeat(c, 5*time.Second, "QueryAssignment",
		slices.Concat(protoBytes(1, topic), protoBytes(2, group), protoBytes(3, g.endpoints)))
	names := slices.Concat(protoBytes(1, group), protoBytes(2, topic))
	for _, id := range g.queueIDs() {
		queue := protoParts(2, protoBytes(1, topic), protoNumber(2, uint64(id)), protoNumber(3, 4),
			protoParts(4, protoText(1, g.leader.name), protoBytes(3, g.endpoints)))
		fixed := slices.Concat(protoBytes(1, group), queue, protoBytes(3, all), protoNumber(4, max(g.batch.Load(), uint64(g.o.pullBatch))), protoNumber(6, 1))
		var receive func(waitS int)
		receive = func(waitS int) {
			request := slices.Concat(fixed, protoBytes(7, protoNumber(1, uint64(waitS))), protoText(8, uuid()))
			g.insist(c, "ReceiveMessage", time.Duration(waitS+3)*time.Second, request, func(responses [][]byte) {
				receive(grpcWaitS)
				c.flush() // the acks follow when the listener has run
				g.deliver(n, g.deliveries(c, names, responses))
			})
		}
		receive(5 + rand.Intn(grpcWaitS-4)) // so that the waits do not end together
	}
	return nil
}

// deliveries returns the messages in the responses; `names` are the fields of their acks for group and topic.
func (g *grpcFleet) deliveries(c *channel, names []byte, responses [][]byte) (found []delivery) {
	for _, response := range responses {
		if message := protoField(response, 2); message != nil {
			system := protoField(message, 3)
			_, queue := protoFind(system, 13)
			_, offset := protoFind(system, 14)
			found = append(found, delivery{int(queue), int(offset), protoField(message, 4), func(then func()) {
				entry := protoParts(3, protoBytes(1, protoField(system, 3)), protoBytes(2, protoField(system, 12)))
				g.insist(c, "AckMessage", callTimeout, slices.Concat(names, entry), func([][]byte) { then() })
			}})
		}
	}
	return found
}

func protoText(number int, value string) []byte { return protoBytes(number, []byte(value)) }

func protoParts(number int, parts ...[]byte) []byte {
	return protoBytes(number, slices.Concat(parts...))
}

// protoField returns the first field with this number that `protoBytes` could have made; nil if there is none.
func protoField(message []byte, number uint64) []byte {
	data, _ := protoFind(message, number)
	return data
}

// protoFind returns the first field with this number: its bytes, or its value if it is a number.
func protoFind(message []byte, number uint64) ([]byte, uint64) {
	for len(message) > 0 {
		tag, tagBytes := binary.Uvarint(message)
		value, valueBytes := binary.Uvarint(message[tagBytes:])
		var data []byte
		if message = message[tagBytes+valueBytes:]; tag&7 == 2 {
			data, message = message[:value], message[value:]
		}
		if tag>>3 == number {
			return data, value
		}
	}
	return nil, 0
}
