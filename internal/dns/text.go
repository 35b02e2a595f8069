package dns

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"
)

// WriteText prints every record that is served from the table, as lines of a zone file sorted by name. It reads the
// wire answers themselves, so it cannot differ from what a client gets. Names that only exist are comments.
func (t *Table) WriteText(w io.Writer) error { return t.View().WriteText(w) }

// WriteText prints the view; see Table.WriteText.
func (v View) WriteText(w io.Writer) error {
	var b bytes.Buffer
	if !v.tree.complete {
		b.WriteString("; not every Service was read yet: unknown names are answered with SERVFAIL\n")
	}
	for _, r := range v.Records() {
		b.WriteString(r.String() + "\n")
	}
	_, err := w.Write(b.Bytes())
	return err
}

// Record is one record of the table. A name that is there without records of its own, because names exist below it,
// is a Record without a Type.
type Record struct {
	Name string `json:"name"`
	TTL  uint32 `json:"ttl,omitempty"`
	Type string `json:"type,omitempty"`
	Data string `json:"data,omitempty"`
}

// String is the line of a zone file, or a comment.
func (r Record) String() string {
	if r.Type == "" {
		return r.Name + "\t; empty, names exist below it"
	}
	return fmt.Sprintf("%s\t%d\tIN\t%s\t%s", r.Name, r.TTL, r.Type, r.Data)
}

// Records are all records that are served, sorted by name. Additional records repeat what other names say and are left
// out.
func (v View) Records() []Record {
	var names [][]Record
	for e := range v.tree.names.values() {
		names = append(names, decodeRRSets(e.name, e.sets...))
	}

	z := v.tree.zone
	for a := range v.tree.addresses.values() {
		reverse := ReverseName(a.addr())
		body, answer := a.appendPTR(nil, z, z.domain, maxMessageLen-headerLen-len(reverse)-4)
		names = append(names, decodeRRSets(reverse, rrset{qtype: TypePTR, answers: answer.Answers, body: string(body)}))
		for i, n := range a.names {
			if !n.dashed || a.repeatsPreviousName(i) {
				continue
			}
			if host := a.dashedNameRecords(n.target); !a.hasHostname([]byte(host.name)) {
				names = append(names, decodeRRSets(host.name, renderName(host, z.ttl).sets...))
			}
		}
	}

	slices.SortFunc(names, func(a, b []Record) int { return strings.Compare(a[0].String(), b[0].String()) })
	return slices.Concat(names...)
}

// decodeRRSets returns the records of the sets of a wire name.
func decodeRRSets(wire string, sets ...rrset) (out []Record) {
	name := formatName(wire)
	for _, s := range sets {
		for _, rr := range unpackAnswers(newQueryMessage(wire, s.qtype), s.answers, []byte(s.body)) {
			h := rr.Header()
			out = append(out, Record{name, h.Ttl, mdns.Type(h.Rrtype).String(), strings.TrimPrefix(rr.String(), h.String())})
		}
	}
	if len(out) == 0 {
		return []Record{{Name: name}}
	}
	return out
}

// newQueryMessage begins a message with a question about a wire name.
func newQueryMessage(name string, qtype uint16) []byte {
	b := append(make([]byte, headerLen), name...)
	b[5] = 1
	return append(b, byte(qtype>>8), byte(qtype), 0, 1)
}

// unpackAnswers reads the answers after a question. They are our own, so clients can read them too.
func unpackAnswers(question []byte, answers uint16, body []byte) []mdns.RR {
	b := slices.Concat(question, body)
	binary.BigEndian.PutUint16(b[6:], answers)
	m := new(mdns.Msg)
	_ = m.Unpack(b)
	return m.Answer
}
