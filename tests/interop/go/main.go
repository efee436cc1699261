// Runs steps in order with the Go client, as tests/interop/java does with the Java client:
//
//	client NAME_SERVER STEP STEP …
//
// A step that fails prints an event "failed"; the others run all the same. With the single step "-",
// the steps are read line by line from standard input.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2/rlog"
)

var actions = map[string]func(*step){
	"produce": sendSync,
	"async":   sendAsync,
	"oneway":  sendOneWay,
	"batch":   sendBatch,
	"consume": consume,
}

func main() {
	rlog.SetLogLevel("error")
	if os.Args[2] == "-" {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			newStep(lines.Text(), os.Args[1]).run()
		}
		return
	}
	for _, text := range os.Args[2:] {
		newStep(text, os.Args[1]).run()
	}
}

// step is one argument: "name,key=value,key=value".
type step struct {
	name, nameServer string
	// Stands in every event of this step: the option "as", else the name.
	label   string
	options map[string]string
}

func newStep(text, nameServer string) *step {
	name, rest, _ := strings.Cut(text, ",")
	s := &step{name: name, nameServer: nameServer, label: name, options: map[string]string{}}
	for _, option := range strings.Split(rest, ",") {
		key, value, _ := strings.Cut(option, "=")
		s.options[key] = value
	}
	if label, isSet := s.options["as"]; isSet {
		s.label = label
	}
	return s
}

func (s *step) count() int {
	count, err := strconv.Atoi(s.options["count"])
	check(err)
	return count
}

// instance names a client that may run beside others: those of one name share connections.
func (s *step) instance() string {
	if id, isSet := s.options["id"]; isSet {
		return id
	}
	return fmt.Sprintf("%s-%d", s.label, time.Now().UnixNano())
}

func (s *step) run() {
	defer func() {
		if problem := recover(); problem != nil {
			s.report("failed", map[string]any{"error": fmt.Sprint(problem)})
		}
	}()
	actions[s.name](s)
}

var printing sync.Mutex

// report prints one JSON object a line; "event" comes first, by which the reader knows it.
func (s *step) report(event string, fields map[string]any) {
	fields["step"] = s.label
	rest, err := json.Marshal(fields)
	check(err)
	printing.Lock()
	defer printing.Unlock()
	fmt.Printf("{\"event\":%q,%s\n", event, rest[1:])
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
