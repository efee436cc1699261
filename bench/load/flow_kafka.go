//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// The defaults of Kafka's Java client.
	kafkaLinger      = 5 * time.Millisecond
	kafkaStickyBytes = 16 << 10
	kafkaFetchWait   = 500 * time.Millisecond
	// A new topic needs a moment until all brokers know it.
	kafkaMetadataAge  = 50 * time.Millisecond
	kafkaTopicRetries = 100
)

// kafka uses the client franz-go with acks=all, and otherwise the defaults of Kafka's Java client.
// The variant no-linger sends each message at once.
type kafka struct {
	o     *options
	tally *tally
	sends *kgo.Client
}

func newKafka(o *options, t *tally) (system, error) {
	linger := kafkaLinger
	if o.variant == "no-linger" {
		linger = 0
	}
	k := &kafka{o: o, tally: t}
	var err error
	k.sends, err = k.connect(kgo.ProducerLinger(linger), kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.RecordPartitioner(kgo.UniformBytesPartitioner(kafkaStickyBytes, true, false, nil)),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.UnknownTopicRetries(kafkaTopicRetries))
	if err != nil {
		return nil, err
	}
	return k, waitFor("topic "+o.topic, func() error { return k.createTopic(o.topic) })
}

func (k *kafka) connect(more ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(more, kgo.SeedBrokers(strings.Split(k.o.servers, ",")...),
		kgo.MetadataMinAge(kafkaMetadataAge), kgo.DisableClientMetrics())...)
}

func (k *kafka) createTopic(topic string) error {
	admin := kadm.NewClient(k.sends)
	_, err := admin.CreateTopic(context.Background(), int32(k.o.queues), int16(k.o.replicas), nil, topic)
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return nil
	}
	return err
}

func (k *kafka) removeTopic() error {
	_, err := kadm.NewClient(k.sends).DeleteTopic(context.Background(), k.o.topic)
	return err
}

func (k *kafka) send(body []byte, _ int, acknowledged func()) {
	k.sends.Produce(context.Background(), &kgo.Record{Topic: k.o.topic, Value: body}, func(_ *kgo.Record, err error) {
		if k.tally.fail(err); err == nil {
			acknowledged()
		}
	})
}

// join waits for the group's partitions, so that the rebalance is not measured.
func (k *kafka) join(group string, arrived func([]byte)) (func(), error) {
	assigned := make(chan struct{})
	signal := sync.OnceFunc(func() { close(assigned) })
	client, err := k.connect(kgo.ConsumerGroup(group), kgo.ConsumeTopics(k.o.topic),
		kgo.FetchMaxWait(kafkaFetchWait), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			if len(partitions) > 0 {
				signal()
			}
		}))
	if err != nil {
		return nil, err
	}
	client.PauseFetchTopics(k.o.topic)
	select {
	case <-assigned:
	case <-time.After(routeTimeout):
		return nil, fmt.Errorf("got no partitions in %v", routeTimeout)
	}
	return func() {
		client.ResumeFetchTopics(k.o.topic)
		go poll(client, arrived)
	}, nil
}

// poll never ends. The client retries failed fetches; the caller notices messages that never arrive.
func poll(client *kgo.Client, arrived func([]byte)) {
	for {
		client.PollFetches(context.Background()).EachRecord(func(r *kgo.Record) { arrived(r.Value) })
	}
}
