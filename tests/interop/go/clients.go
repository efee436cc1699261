package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const (
	patience = 30 * time.Second
	// A message is finished when its callback has returned.
	linger = 300 * time.Millisecond
)

// keys are those of the account in the environment; without any, requests are not signed.
func keys() primitive.Credentials {
	return primitive.Credentials{
		AccessKey: os.Getenv("LEDGERMQ_ACCESS_KEY"),
		SecretKey: os.Getenv("LEDGERMQ_SECRET_KEY"),
	}
}

func startedProducer(s *step) rocketmq.Producer {
	p, err := rocketmq.NewProducer(
		producer.WithNsResolver(primitive.NewPassthroughResolver([]string{s.nameServer})),
		producer.WithGroupName("interop_producer"),
		producer.WithInstanceName(s.instance()),
		producer.WithCredentials(keys()),
	)
	check(err)
	check(p.Start())
	return p
}

// producing runs a body with a started producer. Options of all ways to send: topic, count.
func producing(s *step, body func(rocketmq.Producer, []*primitive.Message)) {
	p := startedProducer(s)
	messages := make([]*primitive.Message, s.count())
	for i := range messages {
		messages[i] = primitive.NewMessage(s.options["topic"], fmt.Appendf(nil, "%s-%d", s.label, i))
		messages[i].WithTag("TagA").WithKeys([]string{fmt.Sprintf("key%d", i)})
	}
	body(p, messages)
	check(p.Shutdown())
}

func sendSync(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		for _, message := range messages {
			result, err := p.SendSync(context.Background(), message)
			sent(s, result, err)
		}
	})
}

func sendAsync(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		var open sync.WaitGroup
		open.Add(len(messages))
		for _, message := range messages {
			check(p.SendAsync(context.Background(),
				func(_ context.Context, result *primitive.SendResult, err error) {
					defer open.Done()
					sent(s, result, err)
				}, message))
		}
		open.Wait()
	})
}

func sendOneWay(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		for _, message := range messages {
			check(p.SendOneWay(context.Background(), message))
		}
		// The client omits the one-way flag, so brokers respond. If it closes the connection with
		// an unread response, its own kernel discards the requests that it has not sent yet.
		time.Sleep(time.Second)
	})
}

func sendBatch(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		result, err := p.SendSync(context.Background(), messages...)
		sent(s, result, err)
	})
}

func sent(s *step, result *primitive.SendResult, err error) {
	if err != nil {
		s.report("error", map[string]any{"error": err.Error()})
		return
	}
	s.report("sent", map[string]any{"ok": result.Status == primitive.SendOK})
}

func newConsumer(s *step, options ...consumer.Option) rocketmq.PushConsumer {
	c, err := rocketmq.NewPushConsumer(append(options,
		consumer.WithNsResolver(primitive.NewPassthroughResolver([]string{s.nameServer})),
		consumer.WithGroupName(s.options["group"]),
		consumer.WithInstance(s.instance()),
		consumer.WithCredentials(keys()),
	)...)
	check(err)
	return c
}

// consume runs a push consumer until it has got `count` messages; 0: for ever.
//
// Options: topic, group, count, sql or tag (a filter), orderly=true, fail=once (each message is
// refused the first time, and counts twice).
func consume(s *step) {
	c := newConsumer(s, consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
		consumer.WithConsumerOrder(s.options["orderly"] == "true"))
	got := make(chan struct{}, 1<<16)
	selector := consumer.MessageSelector{}
	if sql := s.options["sql"]; sql != "" {
		selector = consumer.MessageSelector{Type: consumer.SQL92, Expression: sql}
	}
	if tag := s.options["tag"]; tag != "" {
		selector = consumer.MessageSelector{Type: consumer.TAG, Expression: tag}
	}
	check(c.Subscribe(s.options["topic"], selector,
		func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			// Not reported: the client retries without a pause, which would fill the output's pipe.
			if key, isSet := s.options["suspend"]; isSet && messages[0].GetKeys() == key {
				return consumer.SuspendCurrentQueueAMoment, nil
			}
			for _, m := range messages {
				s.report("received",
					map[string]any{"body": string(m.Body), "tags": m.GetTags(), "keys": m.GetKeys()})
				got <- struct{}{}
			}
			if key, isSet := s.options["hang"]; isSet && messages[0].GetKeys() == key {
				select {}
			}
			if s.options["fail"] == "once" && messages[0].ReconsumeTimes == 0 {
				return consumer.ConsumeRetryLater, nil
			}
			return consumer.ConsumeSuccess, nil
		}))
	check(c.Start())
	if s.count() == 0 {
		select {}
	}
	late := time.After(patience)
	for i := 0; i < s.count(); i++ {
		select {
		case <-got:
		case <-late:
			panic(fmt.Sprintf("%d of %d messages after %s", i, s.count(), patience))
		}
	}
	time.Sleep(linger)
	check(c.Shutdown())
}
