// Runs steps with RocketMQ's gRPC client for Go: grpc_clients.py says which.
//
//	grpc-driver HOST:PORT [tls]
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

// Leaders are killed meanwhile.
const patience = 60 * time.Second

type step map[string]string
type fields map[string]any

var (
	ctx       = context.Background()
	producers = map[string]rmq.Producer{}
)

func (s step) report(event string, more fields) {
	more["step"] = s["as"]
	rest, _ := json.Marshal(more)
	// The tests recognize an event by its first field.
	fmt.Printf("{\"event\":%q,%s\n", event, rest[1:])
}

func (s step) pause() {
	seconds, _ := strconv.ParseFloat(s["pause"], 64)
	time.Sleep(time.Duration(seconds * float64(time.Second)))
}

func (s step) retryAfter(err error) {
	s.report("error", fields{"error": err.Error()})
	time.Sleep(200 * time.Millisecond)
}

func (s step) config() *rmq.Config {
	keys := &credentials.SessionCredentials{
		AccessKey:    os.Getenv("LEDGERMQ_ACCESS_KEY"),
		AccessSecret: os.Getenv("LEDGERMQ_SECRET_KEY"),
	}
	return &rmq.Config{Endpoint: os.Args[1], ConsumerGroup: s["group"], Credentials: keys}
}

func (s step) wanted() map[string]*rmq.FilterExpression {
	filter := rmq.SUB_ALL
	if s["sql"] != "" {
		filter = rmq.NewFilterExpressionWithType(s["sql"], rmq.SQL92)
	} else if s["tag"] != "" {
		filter = rmq.NewFilterExpression(s["tag"])
	}
	return map[string]*rmq.FilterExpression{s["topic"]: filter}
}

// received reports a message; it returns its body, and whether this delivery is refused.
func (s step) received(m *rmq.MessageView) (string, bool) {
	body, _, _ := strings.Cut(string(m.GetBody()), "\x00") // the rest is padding
	s.report("received", fields{
		"body": body, "attempt": m.GetDeliveryAttempt(), "group": m.GetMessageGroup(),
		"tag": m.GetTag(), "key": strings.Join(m.GetKeys(), " "), "number": m.GetProperties()["number"],
	})
	return body, body == "dead" || body == "refused" && m.GetDeliveryAttempt() == 1
}

func consume(s step) error {
	handle := func(m *rmq.MessageView) rmq.ConsumerResult {
		body, isRefused := s.received(m)
		s.pause()
		s.report("handled", fields{"body": body})
		if isRefused {
			return rmq.FAILURE
		}
		return rmq.SUCCESS
	}
	listener := rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: handle})
	if s["name"] != "" {
		return consumeName(s, listener)
	}
	consumer, err := rmq.NewPushConsumer(s.config(), rmq.WithPushSubscriptionExpressions(s.wanted()), listener)
	if err != nil {
		return err
	}
	return consumer.Start()
}

func consumeName(s step, listener rmq.PushConsumerOption) error {
	bound := rmq.NewLitePushConsumerConfig(s["topic"], 20*time.Second)
	consumer, err := rmq.NewLitePushConsumer(s.config(), bound, listener)
	if err == nil {
		err = consumer.Start()
	}
	if err != nil {
		return err
	}
	return consumer.SubscribeLite(s["name"])
}

func receive(s step) error {
	consumer, err := rmq.NewSimpleConsumer(s.config(),
		rmq.WithSimpleSubscriptionExpressions(s.wanted()), rmq.WithSimpleAwaitDuration(5*time.Second))
	if err == nil {
		err = consumer.Start()
	}
	if err != nil {
		return err
	}
	invisible, err := time.ParseDuration(s["invisible"] + "s")
	if err != nil {
		return err
	}
	go func() {
		for {
			messages, err := consumer.Receive(ctx, 16, invisible)
			if status, ok := rmq.AsErrRpcStatus(err); err != nil && !(ok && status.GetCode() == 40401) {
				s.retryAfter(err)
			}
			for _, m := range messages {
				if err := take(s, consumer, m); err != nil {
					s.retryAfter(err)
				}
			}
		}
	}()
	return nil
}

func take(s step, consumer rmq.SimpleConsumer, m *rmq.MessageView) error {
	body, isRefused := s.received(m)
	if isRefused {
		return consumer.ChangeInvisibleDuration(m, time.Second)
	}
	if body == "hidden" {
		if err := consumer.ChangeInvisibleDuration(m, 2*time.Second); err != nil {
			return err
		}
	}
	return consumer.Ack(ctx, m)
}

func producerOf(s step) (rmq.Producer, error) {
	if producer, ok := producers[s["topic"]]; ok {
		return producer, nil
	}
	resolve := func(m *rmq.MessageView) rmq.TransactionResolution {
		if string(m.GetBody()) == "slow" {
			return rmq.ROLLBACK
		}
		return rmq.COMMIT
	}
	producer, err := rmq.NewProducer(s.config(), rmq.WithTopics(s["topic"]),
		rmq.WithTransactionChecker(&rmq.TransactionChecker{Check: resolve}))
	if err != nil {
		return nil, err
	}
	producers[s["topic"]] = producer
	return producer, producer.Start()
}

func send(s step) error {
	producer, err := producerOf(s)
	if err != nil {
		return err
	}
	groups, err := strconv.Atoi(s["groups"])
	if err != nil {
		return err
	}
	for number, body := range strings.Fields(s["bodies"]) {
		m := &rmq.Message{Topic: s["topic"], Body: []byte(body)}
		m.SetTag(body)
		m.SetKeys(body)
		m.AddProperty("number", strconv.Itoa(number))
		deliver := persist
		switch s["kind"] {
		case "fifo":
			m.SetMessageGroup(fmt.Sprint("é", number%groups))
		case "lite":
			m.SetLiteTopic(fmt.Sprint("n", number%groups))
		case "delay", "recall":
			m.SetDelayTimestamp(time.Now().Add(3 * time.Second))
		case "commit", "rollback", "open":
			deliver = transact
		}
		if err := deliver(s, producer, m); err != nil {
			return err
		}
		s.pause()
	}
	return nil
}

func transact(s step, producer rmq.Producer, m *rmq.Message) error {
	transaction := producer.BeginTransaction()
	if _, err := producer.SendWithTransaction(ctx, m, transaction); err != nil || s["kind"] == "open" {
		return err
	}
	if string(m.Body) == "slow" {
		time.Sleep(6 * time.Second)
	}
	if s["kind"] == "commit" {
		return transaction.Commit()
	}
	return transaction.RollBack()
}

// persist sends until it succeeds.
func persist(s step, producer rmq.Producer, m *rmq.Message) error {
	last := time.Now().Add(patience)
	receipts, err := producer.Send(ctx, m)
	for err != nil && time.Now().Before(last) {
		s.retryAfter(err)
		receipts, err = producer.Send(ctx, m)
	}
	if err == nil && s["kind"] == "recall" {
		_, err = producer.Recall(ctx, m.Topic, receipts[0].RecallHandle)
	}
	return err
}

func main() {
	rmq.EnableSsl = len(os.Args) > 2
	steps := map[string]func(step) error{"consume": consume, "receive": receive, "send": send}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Split(lines.Text(), ",")
		s := step{"as": words[0], "groups": "3", "invisible": "20"}
		for _, option := range words[1:] {
			key, value, _ := strings.Cut(option, "=")
			s[key] = value
		}
		if err := steps[words[0]](s); err != nil {
			s.report("failed", fields{"error": err.Error()})
		}
		s.report("end", fields{})
	}
}
