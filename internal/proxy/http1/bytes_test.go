package http1

import (
	"bytes"
	"testing"

	"golang.org/x/net/http/httpguts"
)

func TestEveryByteIsCheckedAtEveryPlaceOfANameOrValue(t *testing.T) {
	for length := 1; length <= 26; length++ {
		for at := range length {
			for c := range 256 {
				b := bytes.Repeat([]byte("a"), length)
				b[at] = byte(c)
				if s := string(b); isToken(s) != httpguts.ValidHeaderFieldName(s) ||
					isValidFieldValue(s) != httpguts.ValidHeaderFieldValue(s) {
					t.Fatalf("%q: a token: %t, a text: %t", s, isToken(s), isValidFieldValue(s))
				}
			}
		}
	}
}
