package http1

import (
	"strings"
	"testing"

	"golang.org/x/net/http/httpguts"
)

func TestEveryByteIsJudgedAtEveryPlaceOfAValue(t *testing.T) {
	for _, filler := range []string{"a", " ", "\t", "~", "\x80", "\xff"} {
		for place := range 17 {
			for c := range 256 {
				value := []byte(strings.Repeat(filler, 17))
				value[place] = byte(c)
				if got := isValidFieldValue(string(value)); got != httpguts.ValidHeaderFieldValue(string(value)) {
					t.Errorf("%q is text: %t", value, got)
				}
			}
		}
	}
}
