package heartbeat

import (
	"bytes"
	"testing"

	"minato/internal/model"
)

// The key is the content of a Secret, so it may be any bytes.
func FuzzKey(f *testing.F) {
	for _, key := range []string{"", "0123456789abcdef", "0123456789abcdef\r\n",
		string(bytes.Repeat([]byte{0xff}, 1000))} {
		f.Add([]byte(key))
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		sealed := message{state: model.PeerHealthy, senderSessionID: 1, sequenceNumber: 2,
			senderName: "node1"}.marshalSigned(newSigner(key))
		if _, ok := parseMessage(sealed); !ok || !newSigner(key).verify(sealed) || newSigner(append(key, 1)).verify(sealed) {
			t.Errorf("a message must count with the key %q, and with no other one", key)
		}
	})
}
