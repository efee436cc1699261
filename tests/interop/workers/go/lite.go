//go:build lite

// The steps that older clients cannot compile.
package main

import (
	"errors"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

func init() {
	steps["lite"] = lite
	steps["subscribe"] = forEach(func(c rmq.LitePushConsumer, key string) error { return c.SubscribeLite(key) })
	steps["unsubscribe"] = forEach(rmq.LitePushConsumer.UnSubscribeLite)
}

func lite(name string, arguments []string) error {
	topic, prefetch := arguments[0], rmq.WithPushMaxCacheMessageCount(number(arguments[1]))
	bound := rmq.NewLitePushConsumerConfig(topic, 30*time.Second)
	consumer, err := rmq.NewLitePushConsumer(config(topic), bound, listener(name), prefetch)
	if err != nil {
		return err
	}
	consumer.SetRequestTimeout(10 * time.Second)
	consumers.Store(name, consumer)
	return consumer.Start()
}

func forEach(change func(rmq.LitePushConsumer, string) error) func(string, []string) error {
	return func(name string, keys []string) (err error) {
		consumer, _ := consumers.Load(name)
		for _, key := range keys {
			err = errors.Join(err, change(consumer.(rmq.LitePushConsumer), key))
		}
		return err
	}
}
