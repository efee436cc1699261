// One node of hashicorp/raft with Bolt and fsync. It has the arguments and the output of ../node.py.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	bolt "github.com/hashicorp/raft-boltdb/v2"
)

type counter struct{ n int }

func (c *counter) Apply(*raft.Log) any { c.n++; return c.n }

// The first snapshot would be due after two minutes.
func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("not measured") }
func (c *counter) Restore(io.ReadCloser) error         { return nil }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func open(me int, addresses []string, folder string) *raft.Raft {
	var servers []raft.Server
	for _, address := range addresses {
		servers = append(servers, raft.Server{ID: raft.ServerID(address), Address: raft.ServerAddress(address)})
	}
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel, config.BatchApplyCh = servers[me].ID, "OFF", true
	store := must(bolt.New(bolt.Options{Path: folder + "/raft.db"}))
	transport := must(raft.NewTCPTransport(addresses[me], nil, 3, 10*time.Second, io.Discard))
	snapshots := must(raft.NewFileSnapshotStore(folder, 2, io.Discard))
	node := must(raft.NewRaft(config, &counter{}, must(raft.NewLogCache(512, store)), store, snapshots, transport))
	node.BootstrapCluster(raft.Configuration{Servers: servers})
	return node
}

func main() {
	node := open(must(strconv.Atoi(os.Args[1])), strings.Split(os.Args[2], ","), os.Args[3])
	inFlight, seconds := must(strconv.Atoi(os.Args[4])), must(strconv.ParseFloat(os.Args[5], 64))
	for node.State() != raft.Leader {
		time.Sleep(10 * time.Millisecond)
	}
	var done atomic.Int64
	body := make([]byte, 128)
	for range inFlight {
		go func() {
			for {
				must(0, node.Apply(body, 10*time.Second).Error())
				done.Add(1)
			}
		}()
	}
	time.Sleep(time.Second)
	before, begin := done.Load(), time.Now()
	time.Sleep(time.Duration(seconds * float64(time.Second)))
	fmt.Printf("{\"per_s\": %.1f}\n", float64(done.Load()-before)/time.Since(begin).Seconds())
	time.Sleep(time.Hour) // the parent reads the memory, and ends this process
}
