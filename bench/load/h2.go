//go:build linux

package main

import (
	"bufio"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand"
	"net"
	"os"
	"strconv"
	"sync"
	"time"
)

const (
	h2Priority      = 32
	h2ReceiveWindow = 1 << 20
	// Calls in flight on one connection; further ones wait.
	h2MaxCalls = 900
	// The size of the HPACK table, and what each entry adds to the length of its text.
	hpackTableBytes, hpackEntryBytes = 4096, 32
)

// The payload of the PING with which Java's client measures its bandwidth.
var javaPing = binary.BigEndian.AppendUint64(nil, 1234)

// channel is a gRPC connection with the frames of Java's client 5.2.0. That client enters every header in
// the HPACK table, without Huffman code, and sends a PING after received data. The responses' headers are
// not decoded: a call that has failed has no message.
type channel struct {
	nc          net.Conn
	address, id string
	wake        chan struct{}
	// For the reading goroutine only.
	unread    int
	isPinging bool

	writing sync.Mutex
	written []byte

	lock                sync.Mutex
	out                 []byte
	table               headerTable
	calls               map[uint32]*call
	waiting             []*call
	next                uint32
	room                int
	date, authorization string
	dateAt              int64
}

// call gets the messages of its response at its end; a Telemetry stream calls `then` for each.
type call struct {
	method            string
	timeout           time.Duration
	request, response []byte
	then              func(messages [][]byte)
}

// dialChannel connects as the client with this number. An error of the connection goes to `fail`.
func dialChannel(address string, number int, fail func(error)) (*channel, error) {
	nc, err := dialProtected(address, "h2")
	if err != nil {
		return nil, err
	}
	c := &channel{nc: nc, address: address, id: fmt.Sprintf("load-host@%d@%d@1kq3x9f2ab", os.Getpid(), number),
		wake: make(chan struct{}, 1), calls: map[uint32]*call{}, next: 1, room: h2Window0,
		table: headerTable{numbers: map[[2]string]int{}, names: map[string]int{}}}
	c.out = appendH2([]byte(h2Preface), h2Settings, 0, 0, binary.BigEndian.AppendUint32([]byte{0, 4}, h2ReceiveWindow))
	c.out = appendH2(c.out, h2Window, 0, 0, binary.BigEndian.AppendUint32(nil, h2ReceiveWindow-h2Window0))
	go func() {
		for range c.wake {
			c.flush()
		}
	}()
	go func() { fail(fmt.Errorf("read from %s: %w", address, c.read(bufio.NewReaderSize(nc, 16<<10)))) }()
	return c, nil
}

// flush writes what has gathered; `read` reports errors.
func (c *channel) flush() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.lock.Lock()
	c.written, c.out = c.out, c.written[:0]
	c.lock.Unlock()
	if len(c.written) > 0 {
		_, _ = c.nc.Write(c.written)
	}
}

// ask starts a call.
func (c *channel) ask(method string, timeout time.Duration, request []byte, then func([][]byte)) {
	request = append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
	c.change(func() {
		c.waiting = append(c.waiting, &call{method: method, timeout: timeout, request: request, then: then})
	})
}

// change runs `work` under the lock, and then starts the calls for which the server has room.
func (c *channel) change(work func()) {
	c.lock.Lock()
	defer c.lock.Unlock()
	work()
	for len(c.waiting) > 0 && c.room >= len(c.waiting[0].request) && len(c.calls) < h2MaxCalls {
		k, end := c.waiting[0], byte(h2End)
		if k.method == "Telemetry" {
			end = 0
		}
		c.out = appendH2(c.out, h2Headers, h2EndHeaders|h2Priority, c.next, c.headers(k))
		c.out = appendH2(c.out, h2Data, end, c.next, k.request)
		c.waiting, c.calls[c.next], c.room, c.next = c.waiting[1:], k, c.room-len(k.request), c.next+2
	}
	if len(c.out) > 0 && len(c.wake) == 0 {
		c.wake <- struct{}{}
	}
}

func (c *channel) headers(k *call) []byte {
	if now := time.Now(); now.Unix() != c.dateAt {
		c.date, c.dateAt = now.UTC().Format("20060102T150405Z"), now.Unix()
		mac := hmac.New(sha1.New, []byte(secretKey))
		mac.Write([]byte(c.date))
		c.authorization = fmt.Sprintf("MQv2-HMAC-SHA1 Credential=%s, SignedHeaders=x-mq-date-time, Signature=%X",
			accessKey, mac.Sum(nil))
	}
	timeout := strconv.FormatInt(k.timeout.Microseconds()-rand.Int63n(900), 10) + "u"
	if k.method == "Telemetry" {
		timeout = "31536000M"
	}
	block := append(append(make([]byte, 0, 256), 0, 0, 0, 0, 15), hpackStatic...) // after the priority
	for _, h := range [...][2]string{
		{":authority", c.address}, {":path", "/apache.rocketmq.v2.MessagingService/" + k.method},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {"user-agent", "grpc-java-netty/1.50.0"},
		{"x-mq-language", "JAVA"}, {"x-mq-protocol", "v2"}, {"x-mq-client-version", "5.2.0"}, {"x-mq-namespace", ""},
		{"x-mq-date-time", c.date}, {"x-mq-request-id", uuid()}, {"x-mq-client-id", c.id},
		{"authorization", c.authorization}, {"grpc-accept-encoding", "gzip"}, {"grpc-timeout", timeout},
	} {
		if h[0] != "authorization" || accessKey != "" {
			block = c.table.encode(block, h)
		}
	}
	return block
}

func (c *channel) read(in *bufio.Reader) error {
	for head := make([]byte, h2HeadBytes); ; {
		if _, err := io.ReadFull(in, head); err != nil {
			return err
		}
		payload := make([]byte, binary.BigEndian.Uint32(head)>>8)
		if _, err := io.ReadFull(in, payload); err != nil {
			return err
		}
		if head[3] == h2GoAway {
			return fmt.Errorf("the server ends the connection: %.100q", payload)
		}
		var answered *call
		c.change(func() { answered = c.take(head[3], head[4], binary.BigEndian.Uint32(head[5:]), payload) })
		if answered != nil {
			answered.then(grpcMessages(answered.response))
		}
	}
}

// take applies a frame, and returns the call that it answers, if any.
func (c *channel) take(kind, flags byte, stream uint32, payload []byte) *call {
	k, isEnd := c.calls[stream], flags&h2End != 0
	switch {
	case kind == h2Data:
		if c.unread += len(payload); c.unread > h2ReceiveWindow/2 {
			c.out, c.unread = appendH2(c.out, h2Window, 0, 0, binary.BigEndian.AppendUint32(nil, uint32(c.unread))), 0
		}
		if !c.isPinging {
			c.out, c.isPinging = appendH2(c.out, h2Ping, 0, 0, javaPing), true
		}
		if k == nil {
			return nil
		}
		if k.method == "Telemetry" {
			k.response = payload
			return k
		}
		k.response = append(k.response, payload...)
	case kind == h2Reset || kind == h2Headers && isEnd:
		delete(c.calls, stream)
		return k
	case kind == h2Ping && isEnd:
		c.isPinging = false
	case kind == h2Ping:
		c.out = appendH2(c.out, h2Ping, h2End, 0, payload)
	case kind == h2Settings && !isEnd:
		c.out = appendH2(c.out, h2Settings, h2End, 0, nil)
	case kind == h2Window && stream == 0:
		c.room += int(binary.BigEndian.Uint32(payload))
	}
	return nil
}

// grpcMessages splits the data of a response; it drops an incomplete message.
func grpcMessages(data []byte) (messages [][]byte) {
	for len(data) >= grpcPrefixBytes {
		end := grpcPrefixBytes + int(binary.BigEndian.Uint32(data[1:]))
		if end > len(data) {
			break
		}
		messages, data = append(messages, data[grpcPrefixBytes:end]), data[end:]
	}
	return messages
}

func uuid() string {
	out, a, b := make([]byte, 36), rand.Uint64(), rand.Uint64()
	for i := range out {
		out[i], a, b = "0123456789abcdef"[a&15], a>>4|b<<60, b>>4|a<<60
	}
	out[8], out[13], out[18], out[23] = '-', '-', '-', '-'
	return string(out)
}

// headerTable is the sender's HPACK table. It numbers its entries from 1 on, in the order of their arrival.
type headerTable struct {
	numbers     map[[2]string]int
	names       map[string]int
	entries     [][2]string
	added, size int
}

func (t *headerTable) encode(out []byte, h [2]string) []byte {
	switch evicted := t.added - len(t.entries); {
	case t.numbers[h] > evicted:
		return appendInteger(out, 0x80, 127, hpackNewest+t.added-t.numbers[h])
	case t.names[h[0]] > evicted:
		out = appendInteger(out, 0x40, 63, hpackNewest+t.added-t.names[h[0]])
	default:
		out = appendText(append(out, 0x40), h[0])
	}
	t.added++
	t.numbers[h], t.names[h[0]], t.entries = t.added, t.added, append(t.entries, h)
	for t.size += len(h[0]) + len(h[1]) + hpackEntryBytes; t.size > hpackTableBytes; t.entries = t.entries[1:] {
		t.size -= len(t.entries[0][0]) + len(t.entries[0][1]) + hpackEntryBytes
		delete(t.numbers, t.entries[0])
	}
	return append(appendInteger(out, 0, 127, len(h[1])), h[1]...)
}

// appendInteger adds a number of HPACK, whose first byte has room for values below `mask`.
func appendInteger(out []byte, flags, mask byte, value int) []byte {
	if value < int(mask) {
		return append(out, flags|byte(value))
	}
	return binary.AppendUvarint(append(out, flags|mask), uint64(value-int(mask)))
}
