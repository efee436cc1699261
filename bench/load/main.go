// Load is the lean load generator of the benchmark: one process, one core. It has raw protocols,
// except for flows with NATS.
//
//	load send      sends to a name server's brokers or to one broker (codes 310 and 320)
//	load pull      pulls a topic from its first message on (code 11)
//	load nats-send publishes to a JetStream stream and waits for its acknowledgements
//	load grpc-send sends to a proxy for gRPC clients
//	load outage    keeps one send in flight per connection while the leader changes
//	load flow      sends and consumes at once, with RocketMQ or NATS, and checks that all arrived
//	load backlog   consumes what a flow without consumer groups has sent, with the same check
//	load crowd     sends at a fixed rate to many topics with many waiting consumers
//	load chore     does the work that runs beside a crowd: backlogs, replays, new clients
//
// It prints one JSON object; see result. Exit status: 0 if the load ran, even with errors; 1 if it
// could not start, or if a flow had an error or lost a message; 2 for a wrong command line.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
)

// commands maps the names of the commands to their functions.
var commands = map[string]func(*options) (*result, error){
	"send":      send,
	"pull":      pull,
	"nats-send": natsSend,
	"grpc-send": grpcSend,
	"outage":    outage,
	"flow":      flow,
	"backlog":   backlog,
	"crowd":     crowd,
	"chore":     chore,
}

func main() {
	runtime.GOMAXPROCS(1)
	os.Exit(run(os.Args[1:]))
}

// run executes one command line and returns the exit status.
func run(args []string) int {
	o, err := parseOptions(args)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		return 2
	}
	found, err := commands[o.command](o)
	if err == nil {
		err = found.print(os.Stdout)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "load %s: %v\n", o.command, err)
		return 1
	}
	return 0
}

// warn reports a problem that does not end the run.
func warn(format string, values ...any) {
	fmt.Fprintf(os.Stderr, "load: "+format+"\n", values...)
}
