//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"time"
)

// Kinds and flags of HTTP/2 frames that the load uses.
const (
	h2Data     = 0
	h2Headers  = 1
	h2Reset    = 3
	h2Settings = 4
	h2Ping     = 6
	h2GoAway   = 7
	h2Window   = 8
	// The last frame of a stream; of settings and pings: their acknowledgement.
	h2End        = 1
	h2EndHeaders = 4
	h2HeadBytes  = 9
	h2MaxWindow  = 1<<31 - 1
	h2Window0    = 1<<16 - 1
	h2Preface    = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	// Headers of the static table that both sides know: POST and http.
	hpackStatic = "\x83\x86"
	// Index of the newest header of the table that a connection builds.
	hpackNewest = 62
	// Before each message: not compressed, and four bytes of length.
	grpcPrefixBytes = 5
	grpcSent        = 20000
	requestIDDigits = 32
	// The calls of a producer's start take the streams 1 and 3.
	firstSendStream = 5
)

// grpcSender makes SendMessage calls of RocketMQ 5. It does not watch the server's window, which a few
// dozen small messages in flight do not fill.
type grpcSender struct {
	// Headers of a call but the request id, by connection: in full, and as numbers in its table.
	first     [][]byte
	later     []byte
	message   []byte
	marks     recordMarks
	streams   []map[uint32]uint32 // by connection: stream -> token
	calls     []uint32            // by connection
	sequence  uint64
	firstUniq uint64
}

// grpcSend runs `load grpc-send`.
func grpcSend(o *options) (*result, error) {
	var sockets []int
	for id := range o.connections {
		fd, err := grpcSocket(o, id)
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, fd)
	}
	l, err := newLoop(o, newGrpcSender(o), sockets, func(int) int { return o.inFlight })
	if err != nil {
		return nil, err
	}
	return l.run()
}

// grpcSocket opens a connection on which the server may send without a limit.
func grpcSocket(o *options, id int) (int, error) {
	nc, err := net.DialTimeout("tcp", o.address, dialTimeout)
	if err != nil {
		return -1, err
	}
	window := binary.BigEndian.AppendUint32([]byte{0, 4}, h2MaxWindow)
	start := appendH2([]byte(h2Preface), h2Settings, 0, 0, window)
	start = appendH2(start, h2Window, 0, 0, binary.BigEndian.AppendUint32(nil, h2MaxWindow-h2Window0))
	if err := startProducer(nc, start, o, id); err != nil {
		nc.Close()
		return -1, err
	}
	return takeOver(nc)
}

// startProducer writes `out`, asks for the route and sends the settings, as every client does. Otherwise
// mqproxy would take the first sends for the retries of a client that reconnects.
func startProducer(nc net.Conn, out []byte, o *options, id int) error {
	if err := nc.SetDeadline(time.Now().Add(callTimeout)); err != nil {
		return err
	}
	topic, endpoints := protoBytes(1, protoText(2, o.topic)), grpcEndpoints(o.address)
	requests := [][]byte{slices.Concat(topic, protoBytes(2, endpoints)), grpcSettings(grpcProducer, endpoints, protoParts(5, topic))}
	for n, method := range []string{"QueryRoute", "Telemetry"} {
		stream, block := uint32(2*n+1), []byte(hpackStatic)
		for _, h := range grpcHeaders(method, o.address, id) {
			block = appendText(appendText(append(block, 0), h[0]), h[1])
		}
		out = appendH2(out, h2Headers, h2EndHeaders, stream, block)
		if _, err := nc.Write(appendH2(out, h2Data, h2End, stream, grpcFramed(requests[n]))); err != nil {
			return err
		}
		if err := awaitResponse(nc, stream); err != nil {
			return fmt.Errorf("%s: %w", method, err)
		}
		out = appendH2(nil, h2Settings, h2End, 0, nil)
	}
	return nil
}

// awaitResponse skips frames up to a stream's first message or its end.
func awaitResponse(nc net.Conn, stream uint32) error {
	for head := make([]byte, h2HeadBytes); ; {
		if _, err := io.ReadFull(nc, head); err != nil {
			return err
		}
		_, err := io.CopyN(io.Discard, nc, int64(binary.BigEndian.Uint32(head)>>8))
		if err != nil || binary.BigEndian.Uint32(head[5:]) == stream && (head[3] == h2Data || head[4]&h2End != 0) {
			return err
		}
	}
}

func grpcHeaders(method, address string, id int) [][2]string {
	return [][2]string{
		{":path", "/apache.rocketmq.v2.MessagingService/" + method}, {":authority", address},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {"grpc-timeout", "3000m"},
		{"x-mq-client-id", fmt.Sprintf("load@%d@%d@0", os.Getpid(), id)}, {"x-mq-language", "JAVA"},
		{"x-mq-protocol", "v2"}, {"x-mq-client-version", "5.2.0"},
	}
}

func grpcFramed(request []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
}

// appendH2 adds a frame of HTTP/2.
func appendH2(dst []byte, kind, flags byte, stream uint32, payload []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(payload))<<8|uint32(kind))
	return append(binary.BigEndian.AppendUint32(append(dst, flags), stream), payload...)
}

func newGrpcSender(o *options) *grpcSender {
	s := &grpcSender{
		calls:     make([]uint32, o.connections),
		firstUniq: uint64(origin.UnixMilli()) << counterBits,
	}
	for id := range o.connections {
		headers := grpcHeaders("SendMessage", o.address, id)
		first := []byte(hpackStatic)
		s.later = []byte(hpackStatic)
		for i, h := range headers {
			first = append(first, 0x40) // with an entry in the table
			first = appendText(appendText(first, h[0]), h[1])
			s.later = append(s.later, 0x80|byte(hpackNewest+len(headers)-1-i))
		}
		s.first = append(s.first, first)
		s.streams = append(s.streams, map[uint32]uint32{})
	}
	s.makeMessage(o)
	return s
}

func appendText(dst []byte, text string) []byte { return append(append(dst, byte(len(text))), text...) }

// makeMessage builds a SendMessageRequest with its prefix.
func (s *grpcSender) makeMessage(o *options) {
	id := uniqPrefix + "000000000000"[:uniqDigits]
	born := protoNumber(1, uint64(origin.Unix()))
	system := bytes.Join([][]byte{
		protoBytes(3, []byte(id)), protoNumber(5, 1), protoNumber(6, 1), protoBytes(7, born),
		protoBytes(8, []byte("127.0.0.1")),
	}, nil)
	body := bytes.Repeat([]byte("a"), o.size)
	topic := protoBytes(2, []byte(o.topic))
	request := protoBytes(1, bytes.Join([][]byte{
		protoBytes(1, topic), protoBytes(3, system), protoBytes(4, body),
	}, nil))
	s.message = grpcFramed(request)
	uniqAt := bytes.Index(s.message, []byte(id)) + len(uniqPrefix)
	s.marks = recordMarks{len(s.message) - o.size, uniqAt}
}

// protoBytes is a field with text, bytes or a message.
func protoBytes(number int, value []byte) []byte {
	tag := binary.AppendUvarint(make([]byte, 0, len(value)+6), uint64(number<<3|2))
	return append(binary.AppendUvarint(tag, uint64(len(value))), value...)
}

// protoNumber is a field with a whole number.
func protoNumber(number int, value uint64) []byte {
	return binary.AppendUvarint([]byte{byte(number << 3)}, value)
}

// appendRequest adds a call with one message.
func (s *grpcSender) appendRequest(dst []byte, c *conn, _ int, token uint32, _ int64) []byte {
	stream := 2*s.calls[c.id] + firstSendStream
	block := s.later
	if s.calls[c.id] == 0 {
		block = s.first[c.id]
	}
	s.calls[c.id]++
	s.sequence++
	s.streams[c.id][stream] = token
	// The request id is another one each time, so it gets no entry in the table.
	id := fmt.Sprintf("%0*d", requestIDDigits, s.sequence)
	block = appendText(appendText(append(block[:len(block):len(block)], 0), "x-mq-request-id"), id)
	dst = appendH2(dst, h2Headers, h2EndHeaders, stream, block)
	dst = appendH2(dst, h2Data, h2End, stream, s.message)
	message := dst[len(dst)-len(s.message):]
	putDecimal(message[s.marks.sequenceAt:s.marks.sequenceAt+sequenceDigits], s.sequence)
	putHex(message[s.marks.uniqAt:s.marks.uniqAt+uniqDigits], s.firstUniq+s.sequence)
	return dst
}

// next reads one frame of the server and acknowledges settings and pings.
func (s *grpcSender) next(c *conn, data []byte) (a answer, size int, err error) {
	if len(data) < h2HeadBytes {
		return a, 0, nil
	}
	size = h2HeadBytes + int(binary.BigEndian.Uint32(data)>>8)
	if len(data) < size {
		return a, 0, nil
	}
	kind, flags, payload := data[3], data[4], data[h2HeadBytes:size]
	switch {
	case kind == h2GoAway:
		return a, 0, fmt.Errorf("the server ends the connection: %.100q", payload)
	case kind == h2Settings && flags&h2End == 0:
		c.out = appendH2(c.out, h2Settings, h2End, 0, nil)
	case kind == h2Ping && flags&h2End == 0:
		c.out = appendH2(c.out, h2Ping, h2End, 0, payload)
	case kind == h2Data || kind == h2Headers || kind == h2Reset:
		stream := binary.BigEndian.Uint32(data[5:])
		token, waits := s.streams[c.id][stream]
		hasMessage := kind == h2Data && len(payload) > grpcPrefixBytes
		if waits && (hasMessage || kind == h2Reset || flags&h2End != 0) {
			delete(s.streams[c.id], stream)
			return answer{token: token, code: grpcCode(payload, hasMessage), body: payload}, size, nil
		}
	}
	return answer{skip: true}, size, nil
}

// grpcCode returns 0 for a message that was sent, else RocketMQ's code, or -1 for a call without one.
func grpcCode(payload []byte, hasMessage bool) int {
	// The answer begins with its status, and that with the code.
	if !hasMessage || len(payload) < grpcPrefixBytes+4 || payload[grpcPrefixBytes+2] != 1<<3 {
		return -1
	}
	code, _ := binary.Uvarint(payload[grpcPrefixBytes+3:])
	if code == grpcSent {
		return answerOK
	}
	return int(code)
}

// answered counts a message that was sent.
func (s *grpcSender) answered(_ *conn, _ int, a *answer, _ int64) verdict {
	if a.code != answerOK {
		return verdict{failure: strconv.Itoa(a.code)}
	}
	return verdict{messages: 1}
}
