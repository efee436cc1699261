//go:build linux

package main

import (
	"encoding/binary"
	"testing"
)

func flowBody(sequence uint64) []byte {
	return append(binary.BigEndian.AppendUint64(nil, sequence), make([]byte, 8)...)
}

func TestARepeatedMessageDoesNotReplaceAMissingOne(t *testing.T) {
	counts := newTally(2)
	for _, delivery := range [][2]int{{0, 1}, {0, 0}, {1, 1}, {1, 1}} {
		counts.arrive(delivery[0], flowBody(uint64(delivery[1])))
	}
	if _, missing := counts.outstanding(2); missing != 1 {
		t.Errorf("%d deliveries are missing", missing)
	}
	counts.arrive(1, flowBody(0))
	if err := counts.await(2); err != nil {
		t.Error(err)
	}
	if errors := counts.result(2, 0, 0).Errors; errors["delivered twice"] != 1 {
		t.Errorf("%v", errors)
	}
}

func TestAForeignMessageFailsTheFlow(t *testing.T) {
	counts := newTally(1)
	counts.arrive(0, []byte("0000000000000001abc"))
	if counts.await(1) == nil {
		t.Error("no error")
	}
}
