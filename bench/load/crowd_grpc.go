//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"
)

const grpcWaitS = 20

// grpcConsumer is a simple consumer at a proxy, with its own connection: it receives, and acknowledges
// each message.
type grpcConsumer struct {
	client          http.Client
	address, id     string
	group, topic    []byte
	receiveMessages []byte
}

// joinByGrpc starts the consumers of a crowd at the proxy --address.
func joinByGrpc(o *options, arrived func([]byte)) error {
	brokers, err := findBrokers(o)
	if err != nil {
		return err
	}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	return each(o.connections, 16, func(n int) error {
		c := &grpcConsumer{
			client: http.Client{Transport: &http.Transport{Protocols: &protocols}}, address: o.address,
			id:    fmt.Sprintf("load@%d", n),
			group: protoBytes(2, []byte(crowdGroup(n%o.groups))), topic: protoBytes(2, []byte(crowdTopic(n%o.groups))),
		}
		queue := slices.Concat(protoBytes(1, c.topic), protoBytes(4, protoBytes(1, []byte(brokers[0].name))))
		c.receiveMessages = slices.Concat(protoBytes(1, c.group), protoBytes(2, queue),
			protoBytes(3, slices.Concat(protoNumber(1, 1), protoBytes(2, []byte("*")))),
			protoNumber(4, uint64(o.pullBatch)), protoBytes(5, protoNumber(1, invisibleMs/1000)))
		// The first call registers the client, and gives its group offsets.
		if err := c.receive(0, arrived); err != nil {
			return err
		}
		go func() {
			for {
				if err := c.receive(grpcWaitS, arrived); err != nil {
					time.Sleep(retryPause)
				}
			}
		}()
		return nil
	})
}

func (c *grpcConsumer) receive(waitS uint64, arrived func([]byte)) error {
	responses, err := c.call("ReceiveMessage", slices.Concat(c.receiveMessages, protoBytes(7, protoNumber(1, waitS))))
	for _, response := range responses {
		if message := protoField(response, 2); message != nil {
			arrived(protoField(message, 4))
			system := protoField(message, 3)
			entry := slices.Concat(protoBytes(1, protoField(system, 3)), protoBytes(2, protoField(system, 12)))
			go c.call("AckMessage", slices.Concat(protoBytes(1, c.group), protoBytes(2, c.topic), protoBytes(3, entry)))
		}
	}
	return err
}

// call returns the messages of the response.
func (c *grpcConsumer) call(method string, message []byte) (responses [][]byte, err error) {
	body := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	url := "http://" + c.address + "/apache.rocketmq.v2.MessagingService/" + method
	request, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"},
		"Grpc-Timeout": {"30S"}, "X-Mq-Client-Id": {c.id}, "X-Mq-Language": {"JAVA"}}
	response, err := c.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	responses = grpcMessages(data)
	if err == nil && len(responses) == 0 {
		err = fmt.Errorf("%s: %v %v", method, response.Header, response.Trailer)
	}
	return responses, err
}

// protoField returns the first field with this number that `protoBytes` could have made; nil if there is none.
func protoField(message []byte, number uint64) []byte {
	data, _ := protoFind(message, number)
	return data
}

// protoFind returns the first field with this number: its bytes, or its value if it is a number.
func protoFind(message []byte, number uint64) ([]byte, uint64) {
	for len(message) > 0 {
		tag, tagBytes := binary.Uvarint(message)
		value, valueBytes := binary.Uvarint(message[tagBytes:])
		var data []byte
		if message = message[tagBytes+valueBytes:]; tag&7 == 2 {
			data, message = message[:value], message[value:]
		}
		if tag>>3 == number {
			return data, value
		}
	}
	return nil, 0
}
