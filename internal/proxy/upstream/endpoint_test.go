package upstream

import (
	"testing"

	"minato/internal/proxy/message"
)

// closes counts how often the connections are closed.
type closes struct {
	message.Transport
	n int
}

func (c *closes) CloseIdle() { c.n++ }

func TestARetiredEndpointTakesNoRequestAndEndsWithItsLast(t *testing.T) {
	closed := new(closes)
	e := newEndpoint(backendKey{}, closed)
	for range 2 { // one ends, the other stays under way
		if !e.beginRequest() {
			t.Fatal("no request may begin")
		}
	}
	e.endRequest()
	if e.retire(); e.beginRequest() {
		t.Error("a request begins at a retired endpoint")
	}
	if closed.n != 0 {
		t.Error("the connections are closed with a request under way")
	}
	if e.endRequest(); closed.n != 1 {
		t.Errorf("the connections are closed %d times after the last request", closed.n)
	}
}
