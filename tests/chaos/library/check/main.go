// Checks a history of tests/chaos/library with Porcupine, one register at a time.
// It reads the calls from the file in its argument, and prints the number of registers by result.
package main

import (
	"encoding/json"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

type call struct {
	Op, Key, Outcome         string
	A, B, Result, Begin, End int64
}

// Each call returns the register's former value.
func step(state, input, _ any) (bool, any) {
	old, c := state.(int64), input.(call)
	next := old
	switch {
	case c.Op == "put":
		next = c.A
	case c.Op == "add":
		next = old + c.A
	case c.Op == "cas" && old == c.A:
		next = c.B
	}
	return c.Outcome != "ok" || c.Result == old, next
}

func main() {
	var calls []call
	data, err := os.ReadFile(os.Args[1])
	if err == nil {
		err = json.Unmarshal(data, &calls)
	}
	if err != nil {
		panic(err)
	}
	byKey := map[string][]porcupine.Operation{}
	for _, c := range calls {
		if c.Outcome == "failed" || (c.Outcome != "ok" && c.Op == "get") {
			continue // it must have had no effect
		}
		if c.Outcome != "ok" {
			c.End = math.MaxInt64 // it may take effect at any later time, or never
		}
		byKey[c.Key] = append(byKey[c.Key], porcupine.Operation{Input: c, Call: c.Begin, Return: c.End})
	}
	model := porcupine.Model{Init: func() any { return int64(0) }, Step: step}
	results := map[porcupine.CheckResult]int{}
	for _, operations := range byKey {
		results[porcupine.CheckOperationsTimeout(model, operations, 30*time.Second)]++
	}
	if err := json.NewEncoder(os.Stdout).Encode(results); err != nil {
		panic(err)
	}
}
