//go:build linux

package main

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// The variant ack-all acknowledges after this many messages or this time, like a commit of offsets.
	ackAllMessages = 500
	ackAllTime     = 100 * time.Millisecond
	// High enough never to stop a consumer; the default is 1,000.
	maxAckPending = 20_000
	// A new consumer can lose its first pull, and then waits for this time.
	pullExpiry = time.Second
)

// jetStream uses NATS's own client at the leader of a stream, with durable pull consumers. They
// acknowledge each message, which is the default; the variant ack-all acknowledges many at once.
type jetStream struct {
	o      *options
	tally  *tally
	leader string
	sends  jetstream.JetStream
	// One function per send in flight, which waits for its acknowledgement.
	waits chan func()
}

func newJetStream(o *options, t *tally) (system, error) {
	leader, err := readyStream(o)
	if err != nil {
		return nil, err
	}
	j := &jetStream{o: o, tally: t, leader: leader, waits: make(chan func(), o.inFlight)}
	go func() {
		for wait := range j.waits {
			wait()
		}
	}()
	j.sends, err = j.connect()
	return j, err
}

func (j *jetStream) connect() (jetstream.JetStream, error) {
	options := []nats.Option{nats.IgnoreDiscoveredServers(), nats.UserInfo(accessKey, secretKey)}
	if authorityFile != "" {
		options = append(options, nats.RootCAs(authorityFile))
	}
	nc, err := nats.Connect(j.leader, options...)
	if err != nil {
		return nil, err
	}
	return jetstream.New(nc)
}

func (j *jetStream) removeTopic() error {
	return j.sends.DeleteStream(context.Background(), j.o.topic)
}

func (j *jetStream) send(body []byte, _ int, acknowledged func()) {
	future, err := j.sends.PublishAsync(j.o.topic, body)
	if err != nil {
		j.tally.fail(err)
		return
	}
	j.waits <- func() {
		select {
		case <-future.Ok():
			acknowledged()
		case err := <-future.Err():
			j.tally.fail(err)
		}
	}
}

func (j *jetStream) join(group string, arrived func([]byte)) (func(), error) {
	client, err := j.connect()
	if err != nil {
		return nil, err
	}
	config := jetstream.ConsumerConfig{Durable: group, MaxAckPending: maxAckPending}
	ackEach := j.o.variant != "ack-all"
	if !ackEach {
		config.AckPolicy = jetstream.AckAllPolicy
	}
	consumer, err := client.CreateConsumer(context.Background(), j.o.topic, config)
	unacknowledged, last := 0, time.Now()
	handle := func(m jetstream.Msg) {
		arrived(m.Data())
		unacknowledged++
		if ackEach || unacknowledged >= ackAllMessages || time.Since(last) > ackAllTime {
			j.tally.fail(m.Ack())
			unacknowledged, last = 0, time.Now()
		}
	}
	return func() {
		_, err := consumer.Consume(handle, jetstream.PullExpiry(pullExpiry))
		j.tally.fail(err)
	}, err
}
