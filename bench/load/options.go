package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// maxTokens limits the requests in flight on a connection; tokens have nine digits.
const maxTokens = 1_000_000

// options are the command and its flags; each command ignores flags that it does not need.
type options struct {
	command     string
	nameServer  string
	broker      string
	address     string
	servers     string
	link        string
	replicas    int
	topic       string
	group       string
	topics      int
	queues      int
	connections int
	inFlight    int
	size        int
	batch       int
	rate        float64
	warmUp      time.Duration
	duration    time.Duration
	patience    time.Duration
	count       int64
	pullBatch   int
	system      string
	variant     string
	groups      int
	pause       bool
	fifo, idle  bool
	chore       string
	filter      string
	due, spread float64
}

// parseOptions reads "COMMAND --flag value …".
func parseOptions(args []string) (*options, error) {
	if len(args) == 0 || !slices.Contains(commandNames, args[0]) {
		return nil, fmt.Errorf("the first argument must be one of %s", strings.Join(commandNames, ", "))
	}
	o := &options{command: args[0]}
	flags := flag.NewFlagSet("load "+o.command, flag.ContinueOnError)
	flags.SetOutput(os.Stderr)
	seconds, warmUp, patience := o.bind(flags)
	if err := flags.Parse(args[1:]); err != nil {
		return nil, err
	}
	if flags.NArg() > 0 {
		return nil, fmt.Errorf("what is %q? All options are written --name value", flags.Arg(0))
	}
	o.duration, o.warmUp, o.patience = asTime(*seconds), asTime(*warmUp), asTime(*patience)
	return o, o.check()
}

// commandNames are the commands in the order of the help text.
var commandNames = []string{"send", "pull", "nats-send", "grpc-send", "outage", "flow", "backlog", "crowd", "chore"}

// bind declares all flags; it returns the three times in seconds.
func (o *options) bind(flags *flag.FlagSet) (seconds, warmUp, patience *float64) {
	o.bindPeers(flags)
	flags.StringVar(&o.topic, "topic", "LoadTest", "topic, or stream of NATS")
	flags.StringVar(&o.group, "group", "LoadGroup", "producer or consumer group")
	flags.IntVar(&o.topics, "topics", 1, "crowd, flow of a fleet: number of topics")
	flags.IntVar(&o.queues, "queues", 8, "queues per topic and broker")
	flags.IntVar(&o.connections, "connections", 1, "connections")
	flags.IntVar(&o.inFlight, "in-flight", 1, "requests in flight per connection, at most")
	flags.IntVar(&o.size, "size", 128, "bytes of a message's body")
	flags.IntVar(&o.batch, "batch", 1, "messages per send; 1: single sends")
	flags.Float64Var(&o.rate, "rate", 0, "flow, crowd, chore: messages/s offered, latency counts from when a send was due; 0: as fast as answers come")
	flags.Int64Var(&o.count, "count", 0, "pull, flow, backlog: end after so many messages")
	flags.IntVar(&o.pullBatch, "pull-batch", 32, "messages per pull or pop, at most")
	flags.StringVar(&o.system, "system", "rocketmq", "flow, backlog: rocketmq or nats; flow also: fleet")
	flags.StringVar(&o.variant, "variant", "", "flow, backlog: how the system sends or consumes; see flow_SYSTEM.go")
	flags.IntVar(&o.groups, "groups", 1, "flow, backlog: consumer groups")
	flags.BoolVar(&o.pause, "pause", false, "flow, backlog: before and after the measurement, print a word and wait for a line")
	flags.BoolVar(&o.fifo, "fifo", false, "flow of a fleet: FIFO topics and groups")
	flags.BoolVar(&o.idle, "idle", false, "flow: send only during the warm-up")
	flags.StringVar(&o.chore, "chore", "fill", "chore: fill, replay or connect; see chores.go")
	flags.StringVar(&o.filter, "filter", "TAG:*", "chore replay: TAG:... or SQL92:...")
	flags.Float64Var(&o.due, "due", 0, "chore fill: timers that are due in so many seconds")
	flags.Float64Var(&o.spread, "spread", 0, "chore fill: and in a random part of so many more")
	defaultSeconds, defaultWarmUp := 5.0, 1.0
	if o.command == "pull" {
		defaultSeconds, defaultWarmUp = 60, 0
	}
	seconds = flags.Float64("seconds", defaultSeconds, "seconds to measure, at most")
	warmUp = flags.Float64("warm-up", defaultWarmUp, "seconds before that, not measured")
	patience = flags.Float64("patience", 3, "seconds to wait for an answer (at the end of a run; outage: always)")
	return seconds, warmUp, patience
}

// bindPeers declares the flags with the addresses of the servers.
func (o *options) bindPeers(flags *flag.FlagSet) {
	flags.StringVar(&o.nameServer, "name-server", "", "host:port of name servers, separated by ;")
	flags.StringVar(&o.broker, "broker", "", "host:port of one broker, instead of a name server")
	flags.StringVar(&o.address, "address", "", "grpc-send: host:port of the server; flow: of the broker for sends, or of a fleet's proxy")
	flags.StringVar(&o.servers, "servers", "", "host:port of the servers of NATS, separated by commas")
	flags.StringVar(&o.link, "link", "leader", "nats-send: connect to the stream's leader, or to all servers in turn")
	flags.IntVar(&o.replicas, "replicas", 3, "replicas of a new stream of NATS")
}

// check returns an error for invalid options.
func (o *options) check() error {
	least := map[string]int{"topics": o.topics, "queues": o.queues, "connections": o.connections,
		"in-flight": o.inFlight, "batch": o.batch, "pull-batch": o.pullBatch, "replicas": o.replicas}
	for name, value := range least {
		if value < 1 {
			return fmt.Errorf("--%s must be at least 1, not %d", name, value)
		}
	}
	switch {
	case o.size < sequenceDigits:
		return fmt.Errorf("--size must be at least %d: a body begins with its sequence number", sequenceDigits)
	case o.inFlight > maxTokens:
		return fmt.Errorf("--in-flight must be at most %d", maxTokens)
	case o.duration <= 0 || o.warmUp < 0 || o.rate < 0:
		return fmt.Errorf("--seconds must be above 0, --warm-up and --rate not below")
	case o.groups < 0:
		return fmt.Errorf("--groups must be at least 0, not %d", o.groups)
	case systems[o.system].connect == nil:
		return fmt.Errorf("--system must be rocketmq, fleet or nats, not %q", o.system)
	case !slices.Contains(systems[o.system].variants, o.variant):
		return fmt.Errorf("--variant must be one of %q for %s, not %q", systems[o.system].variants, o.system, o.variant)
	case o.system == "fleet" && (o.command != "flow" || o.groups != 1 || o.connections < o.topics):
		return fmt.Errorf("--system fleet needs the command flow, --groups 1, and as many --connections as --topics")
	case chores[o.chore] == nil:
		return fmt.Errorf("--chore must be fill, replay or connect, not %q", o.chore)
	case o.link != "leader" && o.link != "all":
		return fmt.Errorf("--link must be leader or all, not %q", o.link)
	}
	return o.checkPeer()
}

// checkPeer returns an error if the command's server addresses are missing.
func (o *options) checkPeer() error {
	flows, rocket := slices.Contains([]string{"flow", "backlog", "crowd", "chore"}, o.command), o.system == "rocketmq" || o.system == "fleet"
	given := map[string]bool{
		"--system rocketmq --name-server": !flows || !rocket || o.nameServer != "",
		"--system nats --servers":         !flows || rocket || o.servers != "",
		"crowd --rate and --groups":       o.command != "crowd" || (o.rate > 0 && o.groups > 0),
		"crowd --system rocketmq":         o.command != "crowd" || o.system != "nats",
		"--variant grpc --address":        o.variant != "grpc" || o.address != "",
		"backlog --count":                 o.command != "backlog" || o.count > 0,
		"grpc-send --address":             o.command != "grpc-send" || o.address != "",
		"nats-send --servers":             o.command != "nats-send" || o.servers != "",
		"outage --name-server":            o.command != "outage" || o.nameServer != "",
		"send --name-server or --broker":  o.command != "send" || (o.nameServer != "") != (o.broker != ""),
		"pull --name-server or --broker":  o.command != "pull" || (o.nameServer != "") != (o.broker != ""),
		"nats-send --batch 1 (no others)": o.command != "nats-send" || o.batch == 1,
		"grpc-send --batch 1 (no others)": o.command != "grpc-send" || o.batch == 1,
	}
	for what, ok := range given {
		if !ok {
			return fmt.Errorf("this needs %s", what)
		}
	}
	return nil
}

// asTime converts seconds.
func asTime(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }
