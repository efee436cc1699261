//go:build linux

package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"sync"
)

// Bits of a header's flag.
const (
	flagResponse = 1
	flagOneWay   = 2
)

var flagKey = []byte(`"flag":`)

// link is a pipelined connection to a broker, for requests that depend on earlier responses. It writes
// all requests that have gathered with one system call.
type link struct {
	wake chan struct{}

	lock     sync.Mutex
	signer   *signer
	out      []byte
	token    uint32
	handlers map[uint32]func(*answer) error
}

// dialLink connects. Errors of the connection and of the handlers go to `fail`.
func dialLink(address string, fail func(error)) (*link, error) {
	nc, err := dialProtected(address)
	if err != nil {
		return nil, err
	}
	l := &link{wake: make(chan struct{}, 1), handlers: map[uint32]func(*answer) error{}}
	l.signer = newSigner(accessKey, secretKey)
	go func() { fail(l.write(nc)) }()
	go func() { fail(l.read(nc)) }()
	return l, nil
}

func (l *link) write(nc net.Conn) error {
	var batch []byte
	for {
		<-l.wake
		l.lock.Lock()
		batch, l.out = l.out, batch[:0]
		l.lock.Unlock()
		if _, err := nc.Write(batch); err != nil {
			return err
		}
	}
}

func (l *link) read(nc net.Conn) error {
	in := bufio.NewReaderSize(nc, 4*readBytes)
	for {
		a, err := readAnswer(in)
		if err != nil {
			return fmt.Errorf("read from %s: %w", nc.RemoteAddr(), err)
		}
		if number(a.header, flagKey)&flagResponse == 0 {
			continue // a request of the broker
		}
		l.lock.Lock()
		handle := l.handlers[a.token]
		delete(l.handlers, a.token)
		l.lock.Unlock()
		if handle == nil {
			return fmt.Errorf("a response to no request: %s", a.remark())
		}
		if err := handle(a); err != nil {
			return err
		}
	}
}

// call sends a request whose extFields are `format` with `values`; without a handler it is one-way.
func (l *link) call(code int, body []byte, handle func(*answer) error, format string, values ...any) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.token++
	flag, at := flagOneWay, len(l.out)
	if handle != nil {
		flag, l.handlers[l.token] = 0, handle
	}
	l.out = fmt.Appendf(append(l.out, make([]byte, lengthBytes)...), `{"code":%d,"extFields":{`, code)
	fieldsAt := len(l.out)
	l.out = l.signer.sign(fmt.Appendf(l.out, format, values...), fieldsAt, body)
	l.out = fmt.Appendf(l.out, `},"flag":%d,"language":"JAVA","opaque":%d,`+
		`"serializeTypeCurrentRPC":"JSON","version":%d}`, flag, opaqueBase+l.token, clientVersion)
	headerBytes := len(l.out) - at - lengthBytes
	binary.BigEndian.PutUint32(l.out[at:], uint32(4+headerBytes+len(body)))
	binary.BigEndian.PutUint32(l.out[at+4:], uint32(headerBytes))
	l.out = append(l.out, body...)
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// field returns one of the extFields, whose value must have no escapes; "" if it is missing.
func (a *answer) field(name string) string {
	_, rest, _ := bytes.Cut(a.header, []byte(`"`+name+`":"`))
	value, _, _ := bytes.Cut(rest, []byte(`"`))
	return string(value)
}
