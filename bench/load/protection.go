package main

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"hash"
	"net"
	"os"
	"slices"
)

// If these variables are set, flows and backlogs use the account, and TLS with the authority in that file.
var (
	accessKey     = os.Getenv("LEDGERMQ_ACCESS_KEY")
	secretKey     = os.Getenv("LEDGERMQ_SECRET_KEY")
	authorityFile = os.Getenv("LOAD_TLS_AUTHORITY")
)

// dialProtected connects, by TLS if there is an authority.
func dialProtected(address string, protocols ...string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: dialTimeout}
	if authorityFile == "" {
		return dialer.Dial("tcp", address)
	}
	pem, err := os.ReadFile(authorityFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return tls.DialWithDialer(dialer, "tcp", address, &tls.Config{RootCAs: roots, NextProtos: protocols})
}

// signer signs the requests of one connection: HmacSHA1 over the fields' values, sorted by name, and the body.
type signer struct {
	name   string
	mac    hash.Hash
	fields [][]byte
}

func newSigner(name, secret string) *signer {
	return &signer{name: name, mac: hmac.New(sha1.New, []byte(secret))}
}

// sign appends AccessKey and Signature to the extFields in out[at:], unless there is no account. The
// fields' values are strings whose only escapes are those of the two separators of properties.
func (s *signer) sign(out []byte, at int, body []byte) []byte {
	if s.name == "" {
		return out
	}
	out = fmt.Appendf(out, `,"AccessKey":"%s"`, s.name)
	s.fields = slices.AppendSeq(s.fields[:0], bytes.SplitSeq(out[at+1:len(out)-1], []byte(`","`)))
	slices.SortFunc(s.fields, bytes.Compare) // a quote ends each name, and sorts before all letters
	s.mac.Reset()
	for _, field := range s.fields {
		_, value, _ := bytes.Cut(field, []byte(`":"`))
		for {
			text, rest, found := bytes.Cut(value, []byte(`\u000`))
			s.mac.Write(text)
			if !found {
				break
			}
			s.mac.Write([]byte{rest[0] - '0'})
			value = rest[1:]
		}
	}
	s.mac.Write(body)
	out = base64.StdEncoding.AppendEncode(append(out, `,"Signature":"`...), s.mac.Sum(nil))
	return append(out, '"')
}
