//go:build linux

package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kafkaCrowd sends with acks=all and without linger. Each consumer is a client of its own.
type kafkaCrowd struct{ *kafka }

func newKafkaCrowd(o *options) (crowdSystem, error) {
	k := &kafka{o: o}
	var err error
	k.sends, err = k.connect(kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.UnknownTopicRetries(kafkaTopicRetries),
		kgo.MaxBufferedRecords(maxTokens))
	return kafkaCrowd{k}, err
}

func (k kafkaCrowd) create() error {
	return each(k.o.topics, 16, func(n int) error {
		return waitFor("topic "+crowdTopic(n), func() error { return k.createTopic(crowdTopic(n)) })
	})
}

func (k kafkaCrowd) join(arrived func([]byte)) error {
	for n := range k.o.connections {
		client, err := k.connect(kgo.ConsumerGroup(crowdGroup(n%k.o.groups)), kgo.ConsumeTopics(crowdTopic(n%k.o.groups)),
			kgo.FetchMaxWait(kafkaFetchWait), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
		if err != nil {
			return err
		}
		go poll(client, arrived)
	}
	return nil
}

func (k kafkaCrowd) send(topic string, queue, _ int, body []byte, acknowledged func()) {
	record := &kgo.Record{Topic: topic, Partition: int32(queue), Value: body}
	k.sends.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
		if err == nil {
			acknowledged()
		}
	})
}

func (k kafkaCrowd) resumptions() []time.Duration { return nil }
