//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

var (
	lineEnd   = []byte("\r\n")
	natsError = []byte(`"error":`)
	natsHead  = []byte("NATS/1.0 ")
)

// natsSender publishes messages; the last part of each reply subject is the token.
type natsSender struct {
	publishes []natsPublish // by connection
	body      []byte
	sequence  uint64
}

// natsPublish is the line before a message of one connection.
type natsPublish struct {
	line    []byte
	tokenAt int
}

// natsSend runs `load nats-send`.
func natsSend(o *options) (*result, error) {
	leader, err := readyStream(o)
	if err != nil {
		return nil, err
	}
	servers := []string{leader}
	if o.link == "all" {
		servers = strings.Split(o.servers, ",")
	}
	s := newNatsSender(o)
	var sockets []int
	for id := range o.connections {
		fd, err := natsSocket(servers[id%len(servers)], inbox(id)+"*")
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, fd)
	}
	l, err := newLoop(o, s, sockets, func(int) int { return o.inFlight })
	if err != nil {
		return nil, err
	}
	return l.run()
}

// inbox is the start of the subjects on which a connection gets its answers.
func inbox(id int) string { return fmt.Sprintf("_INBOX.%d.%d.", os.Getpid(), id) }

func newNatsSender(o *options) *natsSender {
	s := &natsSender{body: make([]byte, o.size+len(lineEnd))}
	for i := range s.body {
		s.body[i] = 'a' + byte(i%26)
	}
	copy(s.body[o.size:], lineEnd)
	for id := range o.connections {
		start := "PUB " + o.topic + " " + inbox(id)
		line := fmt.Sprintf("%s%d %d\r\n", start, opaqueBase, o.size)
		s.publishes = append(s.publishes, natsPublish{[]byte(line), len(start)})
	}
	return s
}

// appendRequest adds a message.
func (s *natsSender) appendRequest(dst []byte, c *conn, _ int, token uint32, _ int64) []byte {
	p := &s.publishes[c.id]
	at := len(dst) + p.tokenAt
	dst = append(dst, p.line...)
	putDecimal(dst[at:at+opaqueDigits], uint64(opaqueBase+token))
	at = len(dst)
	dst = append(dst, s.body...)
	s.sequence++
	putDecimal(dst[at:at+sequenceDigits], s.sequence)
	return dst
}

// next reads one operation of the server and answers a PING.
func (s *natsSender) next(c *conn, data []byte) (a answer, size int, err error) {
	end := bytes.Index(data, lineEnd)
	if end < 0 {
		return a, 0, nil
	}
	line := data[:end]
	end += len(lineEnd)
	switch {
	case bytes.HasPrefix(line, []byte("MSG ")), bytes.HasPrefix(line, []byte("HMSG ")):
		return natsAnswer(line, data, end)
	case bytes.Equal(line, []byte("PING")):
		c.out = append(c.out, "PONG\r\n"...)
	case bytes.HasPrefix(line, []byte("-ERR")):
		return a, 0, fmt.Errorf("the server says %s", line)
	}
	return answer{skip: true}, end, nil
}

// natsAnswer reads a MSG or HMSG: subject, subscription id, sizes, payload.
func natsAnswer(line, data []byte, end int) (a answer, size int, err error) {
	bodyBytes := number(line[bytes.LastIndexByte(line, ' '):], []byte(" "))
	if bodyBytes < 0 {
		return a, 0, fmt.Errorf("not an operation of NATS: %.100q", line)
	}
	size = end + bodyBytes + len(lineEnd)
	if len(data) < size {
		return a, 0, nil
	}
	subjectAt := bytes.IndexByte(line, ' ') + 1
	subjectEnd := subjectAt + max(bytes.IndexByte(line[subjectAt:], ' '), 0)
	subject := line[subjectAt:subjectEnd]
	token := number(subject[max(bytes.LastIndexByte(subject, '.'), 0):], []byte("."))
	a = answer{token: uint32(token - opaqueBase), header: line, body: data[end : end+bodyBytes]}
	switch {
	case bytes.HasPrefix(a.body, natsHead):
		// No responders: the stream does not exist or has no leader.
		a.code = number(a.body, natsHead)
	case bytes.Contains(a.body, natsError):
		a.code = number(a.body, codeKey)
	}
	return a, size, nil
}

// answered counts a message that the stream has stored.
func (s *natsSender) answered(_ *conn, _ int, a *answer, _ int64) verdict {
	if a.code != answerOK {
		return verdict{failure: strconv.Itoa(a.code)}
	}
	return verdict{messages: 1}
}

// streamInfo has the fields of a stream's description that the load needs.
type streamInfo struct {
	Error *struct {
		Code        int    `json:"code"`
		Description string `json:"description"`
	} `json:"error"`
	Cluster *struct {
		Leader   string `json:"leader"`
		Replicas []struct {
			Current bool `json:"current"`
		} `json:"replicas"`
	} `json:"cluster"`
}

// readyStream waits for the stream and all its replicas, and returns the address of its leader.
func readyStream(o *options) (string, error) {
	servers := strings.Split(o.servers, ",")
	if err := waitFor("all replicas of stream "+o.topic, func() error { return ensureStream(o, servers[0]) }); err != nil {
		return "", err
	}
	return findStreamLeader(o, servers)
}

// ensureStream creates the stream if necessary, and waits for its leader and all replicas.
func ensureStream(o *options, server string) error {
	n, err := natsDial(server)
	if err != nil {
		return err
	}
	defer n.conn.Close()
	found, err := n.stream("INFO", o.topic, nil)
	if err == nil && found.Error != nil && found.Error.Code == 404 {
		config, _ := json.Marshal(map[string]any{
			"name": o.topic, "subjects": []string{o.topic},
			"retention": "limits", "storage": "file", "num_replicas": o.replicas,
			"max_consumers": -1, "max_msgs": -1, "max_bytes": -1, "discard": "old",
		})
		found, err = n.stream("CREATE", o.topic, config)
	}
	if err != nil {
		return err
	}
	return found.check(o.replicas)
}

// check returns an error while a stream is not ready.
func (s *streamInfo) check(replicas int) error {
	switch {
	case s.Error != nil:
		return fmt.Errorf("code %d: %s", s.Error.Code, s.Error.Description)
	case s.Cluster == nil:
		return nil // a single server
	case s.Cluster.Leader == "" || len(s.Cluster.Replicas) < replicas-1:
		return fmt.Errorf("leader %q, %d more replicas", s.Cluster.Leader, len(s.Cluster.Replicas))
	}
	for _, r := range s.Cluster.Replicas {
		if !r.Current {
			return errors.New("a replica is behind")
		}
	}
	return nil
}

// findStreamLeader returns the address of the server that leads the stream.
func findStreamLeader(o *options, servers []string) (string, error) {
	var leader string
	for i, server := range servers {
		n, err := natsDial(server)
		if err != nil {
			return "", err
		}
		defer n.conn.Close()
		if i == 0 {
			found, err := n.stream("INFO", o.topic, nil)
			if err != nil {
				return "", err
			}
			if found.Cluster == nil {
				return server, nil
			}
			leader = found.Cluster.Leader
		}
		if n.name == leader {
			return server, nil
		}
	}
	return "", fmt.Errorf("none of %s is %q, the leader of stream %s", o.servers, leader, o.topic)
}
