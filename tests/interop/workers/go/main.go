// The worker of libraries.py for Go: grpc-worker HOST:PORT
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

var consumers, deliveries sync.Map
var steps = map[string]func(name string, arguments []string) error{"push": push, "simple": simple, "close": stop}

func report(event, step, text string) {
	fmt.Printf("{\"event\":%q,\"step\":%q,\"text\":%q,\"ms\":%d}\n", event, step, text, time.Now().UnixMilli())
}

func number(text string) int32 {
	n, _ := strconv.Atoi(text)
	return int32(n)
}

func handle(name string, m *rmq.MessageView) rmq.ConsumerResult {
	body := string(m.GetBody())
	words := strings.Fields(body)
	report("begin", name, body)
	time.Sleep(time.Duration(number(words[2])) * time.Millisecond)
	count, _ := deliveries.LoadOrStore(name+body, new(atomic.Int32))
	if count.(*atomic.Int32).Add(1) <= number(words[3]) {
		report("abort", name, body)
		return rmq.FAILURE
	}
	report("done", name, body)
	return rmq.SUCCESS
}

func config(group string) *rmq.Config {
	return &rmq.Config{Endpoint: os.Args[1], ConsumerGroup: group, Credentials: &credentials.SessionCredentials{}}
}

func wanted(topic string) map[string]*rmq.FilterExpression {
	return map[string]*rmq.FilterExpression{topic: rmq.SUB_ALL}
}

func listener(name string) rmq.PushConsumerOption {
	consume := func(m *rmq.MessageView) rmq.ConsumerResult { return handle(name, m) }
	return rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: consume})
}

func push(name string, arguments []string) error {
	topic, prefetch := arguments[0], rmq.WithPushMaxCacheMessageCount(number(arguments[1]))
	consumer, err := rmq.NewPushConsumer(config(topic), listener(name), prefetch,
		rmq.WithPushSubscriptionExpressions(wanted(topic)))
	if err != nil {
		return err
	}
	consumers.Store(name, consumer)
	return consumer.Start()
}

func simple(name string, arguments []string) error {
	consumer, err := rmq.NewSimpleConsumer(config(arguments[0]),
		rmq.WithSimpleSubscriptionExpressions(wanted(arguments[0])), rmq.WithSimpleAwaitDuration(20*time.Second))
	if err == nil {
		err = consumer.Start()
	}
	if err == nil {
		go receive(name, consumer)
	}
	return err
}

func receive(name string, consumer rmq.SimpleConsumer) {
	for ctx := context.Background(); ; time.Sleep(10 * time.Millisecond) {
		messages, _ := consumer.Receive(ctx, 16, 30*time.Second) // an empty poll is an error too
		for _, m := range messages {
			handle(name, m)
			if err := consumer.Ack(ctx, m); err != nil {
				report("failed", name, err.Error())
			}
		}
	}
}

func stop(name string, _ []string) error {
	consumer, _ := consumers.Load(name)
	return consumer.(rmq.PushConsumer).GracefulStop()
}

func main() {
	rmq.EnableSsl = false
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		go func() {
			if err := steps[words[0]](words[2], words[3:]); err != nil {
				report("failed", words[1], err.Error())
			}
			report("end", words[1], "")
		}()
	}
}
