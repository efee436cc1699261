package main

import "testing"

// The signature is that of ledgermq's Python client.
func TestSignerSortsFieldsAndDecodesSeparators(t *testing.T) {
	fields := `{"bname":"x","i":"K\u0001v\u0002","b":"T","a":""`
	got := string(newSigner("shop", "secret").sign([]byte(fields), 1, []byte("body")))
	if want := fields + `,"AccessKey":"shop","Signature":"Ob20Ix7zaliM1wL08XadqZBvbQw="`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
