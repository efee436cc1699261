//go:build linux

package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"strconv"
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
	nc   net.Conn
	wake chan struct{}
	// Closed when the connection is lost.
	lost chan struct{}

	lock     sync.Mutex
	signer   *signer
	out      []byte
	token    uint32
	handlers map[uint32]func(*answer) error
}

// dialLink connects. Errors of the connection and of the handlers go to `fail`, and end the connection.
// The handlers that wait then get the code answerLost.
func dialLink(address string, bufferBytes int, fail func(error)) (*link, error) {
	nc, err := dialProtected(address)
	if err != nil {
		return nil, err
	}
	l := &link{nc: nc, wake: make(chan struct{}, 1), lost: make(chan struct{}), handlers: map[uint32]func(*answer) error{}}
	l.signer = newSigner(accessKey, secretKey)
	go l.write()
	go func() {
		fail(l.read(bufio.NewReaderSize(nc, bufferBytes)))
		l.close()
		l.lock.Lock()
		close(l.lost)
		l.lock.Unlock()
		for _, handle := range l.handlers {
			_ = handle(&answer{code: answerLost})
		}
	}()
	return l, nil
}

func (l *link) close() { _ = l.nc.Close() }

func (l *link) isLost() bool {
	select {
	case <-l.lost:
		return true
	default:
		return false
	}
}

// write ends with the connection; `read` reports the error.
func (l *link) write() {
	var batch []byte
	for {
		select {
		case <-l.wake:
		case <-l.lost:
			return
		}
		l.lock.Lock()
		batch, l.out = l.out, batch[:0]
		l.lock.Unlock()
		if _, err := l.nc.Write(batch); err != nil {
			return
		}
	}
}

func (l *link) read(in *bufio.Reader) error {
	for {
		a, err := readAnswer(in)
		if err != nil {
			return fmt.Errorf("read from %s: %w", l.nc.RemoteAddr(), err)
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
	if l.isLost() {
		if handle != nil {
			go handle(&answer{code: answerLost})
		}
		return
	}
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

// ask is `call`, and waits for the response.
func (l *link) ask(code int, body []byte, format string, values ...any) *answer {
	got := make(chan *answer, 1)
	l.call(code, body, func(a *answer) error { got <- a; return nil }, format, values...)
	return <-got
}

// number returns one of the extFields as a number; 0 if it is missing.
func (a *answer) number(name string) int64 {
	value, _ := strconv.ParseInt(a.field(name), 10, 64)
	return value
}

// field returns one of the extFields, whose value must have no escapes; "" if it is missing.
func (a *answer) field(name string) string {
	_, rest, _ := bytes.Cut(a.header, []byte(`"`+name+`":"`))
	value, _, _ := bytes.Cut(rest, []byte(`"`))
	return string(value)
}
