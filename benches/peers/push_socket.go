package main

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"sync"

	"github.com/gorilla/websocket"
)

// recordBytesMax is the largest payload of a TLS record.
const recordBytesMax = 16 << 10

// pushSocket is the WebSocket client of the fan-out cases. It is the same for all systems.
type pushSocket struct {
	connection *websocket.Conn
	writing    sync.Mutex
}

// dialPush fails unless the server selects the cipher suite that the output names.
func dialPush(url string, trust *tls.Config) (*pushSocket, error) {
	dialer := websocket.Dialer{TLSClientConfig: trust, HandshakeTimeout: writeWithin, ReadBufferSize: recordBytesMax}
	connection, _, err := dialer.Dial(url, nil)
	if err != nil {
		return nil, err
	}
	if suite := connection.NetConn().(*tls.Conn).ConnectionState().CipherSuite; suite != cipherSuite {
		connection.Close()
		return nil, fmt.Errorf("the server selected %s instead of %s", tls.CipherSuiteName(suite), tls.CipherSuiteName(cipherSuite))
	}
	return &pushSocket{connection: connection}, nil
}

func (s *pushSocket) write(frame []byte) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.connection.WriteMessage(websocket.TextMessage, frame)
}

// read passes each JSON object to handle, until that or the socket fails. Accord sends one object
// per frame. Centrifugo may send several, separated by newlines.
func (s *pushSocket) read(handle func(object []byte) error) error {
	var frame bytes.Buffer
	for {
		_, reader, err := s.connection.NextReader()
		if err != nil {
			return err
		}
		frame.Reset()
		if _, err := frame.ReadFrom(reader); err != nil {
			return err
		}
		for object := range bytes.SplitSeq(frame.Bytes(), []byte{'\n'}) {
			if string(object) == centrifugoPing {
				err = s.write(object)
			} else {
				err = handle(object)
			}
			if err != nil {
				return err
			}
		}
	}
}

func (s *pushSocket) close() { s.connection.Close() }
