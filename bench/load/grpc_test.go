//go:build linux

package main

import (
	"bytes"
	"strings"
	"testing"
)

func TestCallHasItsHeadersAndMessage(t *testing.T) {
	s := newGrpcSender(&options{topic: "T", size: 16, connections: 1, address: "h:1"})
	c := &conn{}
	first, later := s.appendRequest(nil, c, 0, 7, 0), s.appendRequest(nil, c, 0, 8, 0)
	if !bytes.Contains(first, []byte("\x40\x0dx-mq-language\x04JAVA")) {
		t.Errorf("the first call has no header in full: %q", first)
	}
	if strings.Contains(string(later), "JAVA") || len(later) > len(first)-200 {
		t.Errorf("the second call has headers in full: %q", later)
	}
	if first[8] != 5 || later[8] != 7 {
		t.Errorf("streams %d and %d", first[8], later[8])
	}
	if !bytes.HasSuffix(later, []byte("\x22\x100000000000000002")) {
		t.Errorf("the body does not end with its number: %q", later)
	}
}

func TestGrpcAnswers(t *testing.T) {
	status := "\x00\x00\x00\x00\x06\x0a\x04\x08\xa0\x9c\x01"
	for name, one := range map[string]struct {
		frame string
		want  answer
	}{
		"sent":                    {"\x00\x00\x0b\x00\x00\x00\x00\x00\x01" + status, answer{token: 7}},
		"refused":                 {"\x00\x00\x0b\x00\x00\x00\x00\x00\x01" + strings.Replace(status, "\xa0\x9c", "\xde\xb8", 1), answer{token: 7, code: 23646}},
		"headers":                 {"\x00\x00\x01\x01\x04\x00\x00\x00\x01\x88", answer{skip: true}},
		"ended without a message": {"\x00\x00\x01\x01\x05\x00\x00\x00\x01\x88", answer{token: 7, code: -1}},
		"end of another call":     {"\x00\x00\x01\x01\x05\x00\x00\x00\x03\x88", answer{skip: true}},
		"settings":                {"\x00\x00\x00\x04\x00\x00\x00\x00\x00", answer{skip: true}},
	} {
		c, s := &conn{}, &grpcSender{streams: []map[uint32]uint32{{1: 7}}}
		a, size, err := s.next(c, []byte(one.frame))
		if err != nil || size != len(one.frame) || a.token != one.want.token || a.code != one.want.code || a.skip != one.want.skip {
			t.Errorf("%s: %+v, size %d, %v", name, a, size, err)
		}
		if name == "settings" && string(c.out) != "\x00\x00\x00\x04\x01\x00\x00\x00\x00" {
			t.Errorf("settings are answered with %q", c.out)
		}
	}
}
