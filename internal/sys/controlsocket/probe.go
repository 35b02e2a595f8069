package controlsocket

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// probeMessage is one line of the response to POST /probe. Progress messages come first, and the last line has IsLast
// set.
type probeMessage struct {
	Progress string `json:"say,omitempty"`
	IsLast   bool   `json:"end,omitempty"`
	Output   string `json:"output,omitempty"`
	ExitCode int    `json:"exit,omitempty"`
	Error    string `json:"error,omitempty"` // can be set together with Output
}

func (b Backend) serveProbe(w http.ResponseWriter, r *http.Request) {
	lines := json.NewEncoder(flushWriter{w, http.NewResponseController(w)})
	notify := func(text string) { _ = lines.Encode(probeMessage{Progress: text}) }

	var out strings.Builder
	exit, err := b.Probe(r.Context(), r.URL.Query().Get("dest"), parseQuery(r), notify, &out)

	last := probeMessage{IsLast: true, Output: out.String(), ExitCode: exit}
	if err != nil {
		last.Error = err.Error()
	}
	_ = lines.Encode(last)
}

// Probe asks the instance to explain a connection and to try it. It passes progress messages to notify as they arrive.
// It may write the calculated result to out and still return an error.
func (c *Client) Probe(ctx context.Context, q url.Values, notify func(string), out io.Writer) (exit int, err error) {
	res, err := c.do(ctx, http.MethodPost, "/probe", q, nil)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()

	lines := json.NewDecoder(res.Body)
	for {
		var m probeMessage
		if err := lines.Decode(&m); err != nil {
			return 0, fmt.Errorf("read the answer: %w", err)
		}
		if !m.IsLast {
			notify(m.Progress)
			continue
		}

		_, err = io.WriteString(out, m.Output)
		if m.Error != "" {
			err = errors.New(m.Error)
		}
		return m.ExitCode, err
	}
}
