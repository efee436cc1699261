//go:build linux

package main

import (
	"fmt"
	"net"
	"syscall"
	"time"
	"unsafe"
)

const (
	dialTimeout = 3 * time.Second
	// Most events that one call of wait reports.
	eventsAtOnce = 256
)

// poller waits for sockets. The runtime's own poller would cost an empty read and a goroutine switch
// for each message of a connection with one in flight.
type poller struct {
	fd     int
	events [eventsAtOnce]syscall.EpollEvent
}

// newPoller makes a poller for the calling thread.
func newPoller() (*poller, error) {
	fd, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll_create: %w", err)
	}
	return &poller{fd: fd}, nil
}

// watch makes wait report id when fd is readable and, with writing, also when it is writable.
func (p *poller) watch(fd, id int, writing, known bool) error {
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(id)}
	if writing {
		event.Events |= syscall.EPOLLOUT
	}
	operation := syscall.EPOLL_CTL_ADD
	if known {
		operation = syscall.EPOLL_CTL_MOD
	}
	return syscall.EpollCtl(p.fd, operation, fd, &event)
}

// wait returns the ready sockets after at most the given ns, rounded up to ms.
func (p *poller) wait(ns int64) ([]syscall.EpollEvent, error) {
	ms := int((max(ns, 0) + 999_999) / 1_000_000)
	// A raw call, like all calls of the loop: during other system calls the runtime wakes a thread every
	// 20 us, which costs more than the messages.
	n, _, errno := syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, uintptr(p.fd),
		uintptr(unsafe.Pointer(&p.events[0])), eventsAtOnce, uintptr(ms), 0, 0)
	switch errno {
	case 0:
		return p.events[:n], nil
	case syscall.EINTR:
		return nil, nil
	}
	return nil, fmt.Errorf("epoll_wait: %w", errno)
}

// takeOver returns the raw socket of a connection and closes the connection for the runtime.
func takeOver(nc net.Conn) (int, error) {
	defer nc.Close()
	raw, err := nc.(*net.TCPConn).SyscallConn()
	if err != nil {
		return -1, err
	}
	fd, dupErr := -1, error(nil)
	if err := raw.Control(func(own uintptr) { fd, dupErr = syscall.Dup(int(own)) }); err != nil {
		return -1, err
	}
	return fd, dupErr
}

// readSome reads without blocking; 0 and no error if there is no data.
func readSome(fd int, into []byte) (n int, closed bool, err error) {
	got, _, errno := syscall.RawSyscall(syscall.SYS_READ, uintptr(fd),
		uintptr(unsafe.Pointer(&into[0])), uintptr(len(into)))
	switch errno {
	case 0:
		return int(got), got == 0, nil
	case syscall.EAGAIN, syscall.EINTR:
		return 0, false, nil
	}
	return 0, false, errno
}

// writeSome writes as much as the socket accepts without blocking.
func writeSome(fd int, data []byte) (int, error) {
	put, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, uintptr(fd),
		uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)))
	switch errno {
	case 0:
		return int(put), nil
	case syscall.EAGAIN, syscall.EINTR:
		return 0, nil
	}
	return 0, errno
}
