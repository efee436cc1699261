package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

func init() {
	actions["delayed"] = sendDelayed
	actions["transact"] = transact
	actions["retry"] = retry
	actions["ask"] = ask
}

// sendDelayed sends messages with delay level 1, 2 …; their bodies say when they are due, in ms
// since 1970. Options: topic, count.
func sendDelayed(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		for i, message := range messages {
			due := time.Now().Add([]time.Duration{time.Second, 5 * time.Second}[i%2])
			message.Body = fmt.Appendf(nil, "%d-%d", due.UnixMilli(), i)
			result, err := p.SendSync(context.Background(), message.WithDelayTimeLevel(i%2+1))
			sent(s, result, err)
		}
	})
}

// asker is a producer of client 2.1.1 or newer.
type asker interface {
	Request(context.Context, time.Duration, *primitive.Message) (*primitive.Message, error)
}

// ask sends requests and reports the replies. Options: topic, count.
func ask(s *step) {
	producing(s, func(p rocketmq.Producer, messages []*primitive.Message) {
		for _, message := range messages {
			reply, err := p.(asker).Request(context.Background(), patience, message)
			check(err)
			s.report("reply", map[string]any{"body": string(reply.Body)})
		}
	})
}

// outcomes tells the outcome of a transaction from the body of its message.
type outcomes struct{ step *step }

func (o outcomes) ExecuteLocalTransaction(m *primitive.Message) primitive.LocalTransactionState {
	if string(m.Body) == "slow" {
		time.Sleep(6 * time.Second)
		return primitive.CommitMessageState
	}
	if strings.HasPrefix(string(m.Body), "later") {
		return primitive.UnknowState
	}
	return outcome(m.Body)
}

func (o outcomes) CheckLocalTransaction(m *primitive.MessageExt) primitive.LocalTransactionState {
	o.step.report("asked", map[string]any{"body": string(m.Body)})
	return outcome(m.Body)
}

func outcome(body []byte) primitive.LocalTransactionState {
	if strings.Contains(string(body), "commit") {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

// transact sends a message for each outcome, and answers the broker for so many seconds. Options:
// topic, group, seconds; slow: send only "slow", which commits after its check has rolled it back.
func transact(s *step) {
	p, err := rocketmq.NewTransactionProducer(
		outcomes{s},
		producer.WithNsResolver(primitive.NewPassthroughResolver([]string{s.nameServer})),
		producer.WithGroupName(s.options["group"]),
		producer.WithInstanceName(s.instance()),
	)
	check(err)
	check(p.Start())
	bodies := []string{"commit", "rollback", "later-commit", "later-rollback"}
	if s.options["slow"] != "" {
		bodies = []string{"slow"}
	}
	for _, body := range bodies {
		message := primitive.NewMessage(s.options["topic"], []byte(body))
		result, err := p.SendMessageInTransaction(context.Background(), message)
		check(err)
		sent(s, result.SendResult, err)
	}
	seconds, err := time.ParseDuration(s.options["seconds"] + "s")
	check(err)
	time.Sleep(seconds)
	check(p.Shutdown())
}

// retry consumes one message, refuses it the first time, and reports how long its redelivery took.
// Options: topic, group.
func retry(s *step) {
	c, err := rocketmq.NewPushConsumer(
		consumer.WithNsResolver(primitive.NewPassthroughResolver([]string{s.nameServer})),
		consumer.WithGroupName(s.options["group"]),
		consumer.WithInstance(s.instance()),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
	)
	check(err)
	var refused time.Time
	again := make(chan time.Duration, 1)
	check(c.Subscribe(s.options["topic"], consumer.MessageSelector{},
		func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			if messages[0].ReconsumeTimes == 0 {
				refused = time.Now()
				return consumer.ConsumeRetryLater, nil
			}
			again <- time.Since(refused)
			return consumer.ConsumeSuccess, nil
		}))
	check(c.Start())
	select {
	case waited := <-again:
		s.report("again", map[string]any{"ms": waited.Milliseconds()})
	case <-time.After(3 * patience): // it looks for its new retry topic every 30 s
		panic("no redelivery")
	}
	time.Sleep(linger)
	check(c.Shutdown())
}
