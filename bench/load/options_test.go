package main

import (
	"testing"
	"time"
)

func TestOptions(t *testing.T) {
	o, err := parseOptions([]string{"send", "--name-server", "h:1", "--in-flight", "64", "--seconds", "2.5"})
	if err != nil || o.inFlight != 64 || o.duration != 2500*time.Millisecond || o.warmUp != time.Second {
		t.Errorf("%+v, %v", o, err)
	}
}

func TestBadOptions(t *testing.T) {
	for _, args := range [][]string{
		{},
		{"fly"},
		{"send"},
		{"send", "--name-server", "h:1", "--broker", "h:2"},
		{"send", "--name-server", "h:1", "--size", "8"},
		{"send", "--name-server", "h:1", "--connections", "0"},
		{"send", "--name-server", "h:1", "--seconds", "0"},
		{"send", "--name-server", "h:1", "extra"},
		{"pull"},
		{"flow"},
		{"flow", "--system", "nats", "--name-server", "h:1"},
		{"flow", "--name-server", "h:1", "--variant", "ack-all"},
		{"flow", "--system", "fleet", "--name-server", "h:1", "--variant", "grpc"},
		{"flow", "--system", "fleet", "--name-server", "h:1", "--topics", "2"},
		{"backlog", "--name-server", "h:1"},
		{"crowd", "--name-server", "h:1"},
		{"chore", "--name-server", "h:1", "--chore", "sweep"},
		{"outage", "--broker", "h:1"},
		{"nats-send"},
		{"nats-send", "--servers", "h:1", "--batch", "2"},
	} {
		if o, err := parseOptions(args); err == nil {
			t.Errorf("%q is taken: %+v", args, o)
		}
	}
}
