//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strconv"
)

const (
	// Bit of a pull's sysFlag: the header has the subscription.
	pullSubscription = 4
	// Size of a record without body, topic and properties.
	recordLeast = 91
	// Number of failed pulls after which a queue is no longer read.
	pullFailures    = 100
	bytesBeforeText = lengthBytes
)

var (
	offsetMark    = []byte(`"queueOffset":"0"`)
	nextOffsetKey = []byte(`"nextBeginOffset":"`)
)

// puller reads queues, one pull in flight for each.
type puller struct {
	queues [][]pullQueue // by connection and slot
}

// pullQueue is one queue with its next offset.
type pullQueue struct {
	before, after []byte // the header around the offset
	offset        int64
	failures      int
}

// pull runs `load pull`.
func pull(o *options) (*result, error) {
	brokers, err := findBrokers(o)
	if err != nil {
		return nil, err
	}
	p := &puller{}
	if p.queues, err = sharedOut(o, brokers); err != nil {
		return nil, err
	}
	sockets, err := connect(o, brokers)
	if err != nil {
		return nil, err
	}
	l, err := newLoop(o, p, sockets, func(id int) int { return len(p.queues[id]) })
	if err != nil {
		return nil, err
	}
	l.count, l.abandons = o.count, true
	return l.run()
}

// sharedOut assigns the queues of each broker to its connections in turn. Connections are assigned to
// the brokers in turn, too, as in connect.
func sharedOut(o *options, brokers []broker) ([][]pullQueue, error) {
	queues := make([][]pullQueue, o.connections)
	if o.connections < len(brokers) {
		return nil, fmt.Errorf("%d brokers need as many --connections at least", len(brokers))
	}
	for i, b := range brokers {
		own := (o.connections - i + len(brokers) - 1) / len(brokers)
		for j, p := range placesAt(o, b) {
			id := i + j%own*len(brokers)
			queues[id] = append(queues[id], newPullQueue(o, p))
		}
	}
	return queues, nil
}

// newPullQueue builds the header of a queue's pulls.
func newPullQueue(o *options, p place) pullQueue {
	text := header(codePull, []field{
		{"queueId", strconv.Itoa(p.queue)}, {"maxMsgNums", strconv.Itoa(o.pullBatch)},
		{"sysFlag", strconv.Itoa(pullSubscription)}, {"commitOffset", "0"},
		{"suspendTimeoutMillis", "0"},
		{"subscription", "*"}, {"topic", p.topic}, {"queueOffset", "0"},
		{"expressionType", "TAG"}, {"subVersion", "0"}, {"consumerGroup", o.group},
	})
	cut := bytes.Index(text, offsetMark) + len(offsetMark) - len(`0"`)
	return pullQueue{before: text[:cut], after: text[cut+1:]}
}

// appendRequest adds the next pull of a queue.
func (p *puller) appendRequest(dst []byte, c *conn, i int, token uint32, _ int64) []byte {
	q := &p.queues[c.id][i]
	at := len(dst)
	dst = append(dst, make([]byte, bytesBeforeText)...)
	dst = append(dst, q.before...)
	dst = strconv.AppendInt(dst, q.offset, 10)
	opaqueAt := len(dst) + bytes.LastIndex(q.after, opaqueKey) + len(opaqueKey)
	dst = append(dst, q.after...)
	putDecimal(dst[opaqueAt:opaqueAt+opaqueDigits], uint64(opaqueBase+token))
	headerBytes := len(dst) - at - bytesBeforeText
	binary.BigEndian.PutUint32(dst[at:], uint32(4+headerBytes))
	binary.BigEndian.PutUint32(dst[at+4:], uint32(headerBytes))
	return dst
}

// next reads an answer of a broker.
func (p *puller) next(_ *conn, data []byte) (answer, int, error) { return nextFrame(data) }

// answered counts the records of a pull and advances the queue.
func (p *puller) answered(c *conn, i int, a *answer, _ int64) verdict {
	q := &p.queues[c.id][i]
	switch a.code {
	case answerOK, answerRetry, answerOffsetMoved:
		next := int64(number(a.header, nextOffsetKey))
		if next < 0 {
			return verdict{failure: "no nextBeginOffset", over: true}
		}
		q.offset = next
		n := 0
		if err := eachRecord(a.body, func(int, int, []byte) { n++ }); err != nil {
			return verdict{messages: n, failure: err.Error(), over: true}
		}
		return verdict{messages: n}
	case answerNotFound:
		return verdict{over: true}
	}
	q.failures++
	return verdict{failure: strconv.Itoa(a.code), over: q.failures >= pullFailures}
}
