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

// WriteText prints all records of the table in zone file format, sorted by name. It decodes the rendered answers, so
// the output cannot differ from what clients receive. Names without records are printed as comments.
func (t *Table) WriteText(w io.Writer) error { return t.View().WriteText(w) }

// WriteText prints the view; see Table.WriteText.
func (v View) WriteText(w io.Writer) error {
	var b bytes.Buffer
	if !v.tree.isSynced {
		b.WriteString("; not every Service was read yet: unknown names are answered with SERVFAIL\n")
	}
	for _, r := range v.Records() {
		b.WriteString(r.String() + "\n")
	}
	_, err := w.Write(b.Bytes())
	return err
}

// Record is one record of the table. An empty non-terminal, which exists only because there are names below it, is a
// Record without a Type.
type Record struct {
	Name string `json:"name"`
	TTL  uint32 `json:"ttl,omitempty"`
	Type string `json:"type,omitempty"`
	Data string `json:"data,omitempty"`
}

// String formats the record as a line of a zone file. A record without a Type becomes a comment.
func (r Record) String() string {
	if r.Type == "" {
		return r.Name + "\t; empty, names exist below it"
	}
	return fmt.Sprintf("%s\t%d\tIN\t%s\t%s", r.Name, r.TTL, r.Type, r.Data)
}

// Records returns all records that are served, sorted by name. It omits additional records, because they duplicate the
// records of other names.
func (v View) Records() []Record {
	var groups [][]Record // one for each name
	for entry := range v.tree.names.values() {
		groups = append(groups, decodeRRSets(entry.name, entry.rrsets...))
	}

	// The table does not store PTR records or generated names such as 10-244-1-5.SERVICE, so render them here.
	z := v.tree.zone
	for entry := range v.tree.addresses.values() {
		reverseName := ReverseName(entry.addr())
		body, answer := entry.appendPTR(nil, z, z.domain, maxMessageLen-answerSectionOffset(reverseName))
		ptrSet := rrset{qtype: TypePTR, answerCount: answer.Answers, body: string(body)}
		groups = append(groups, decodeRRSets(reverseName, ptrSet))

		// List each dashed name (10-244-1-5.SERVICE) once. Skip it if a pod's hostname has already produced the same name.
		for i, name := range entry.names {
			if !name.isDashed || entry.repeatsPreviousName(i) {
				continue
			}
			host := entry.dashedNameRecords(name.target)
			if !entry.hasNonDashedName([]byte(host.name)) {
				groups = append(groups, decodeRRSets(host.name, renderName(host, z.ttl).rrsets...))
			}
		}
	}

	slices.SortFunc(groups, func(a, b []Record) int { return strings.Compare(a[0].String(), b[0].String()) })
	return slices.Concat(groups...)
}

// decodeRRSets converts the rendered answers of a wire name to Records. If there are none, it returns one Record
// without a Type.
func decodeRRSets(wire string, sets ...rrset) []Record {
	name := formatName(wire)
	var records []Record
	for _, set := range sets {
		query := newQueryMessage(wire, set.qtype)
		for _, rr := range unpackAnswers(query, set.answerCount, []byte(set.body)) {
			header := rr.Header()
			records = append(records, Record{
				Name: name,
				TTL:  header.Ttl,
				Type: mdns.Type(header.Rrtype).String(),
				Data: strings.TrimPrefix(rr.String(), header.String()),
			})
		}
	}

	if len(records) == 0 {
		return []Record{{Name: name}}
	}
	return records
}

// newQueryMessage returns a message that consists of a header and one question for a wire name.
func newQueryMessage(name string, qtype uint16) []byte {
	msg := make([]byte, headerLen)
	msg[5] = 1 // QDCOUNT
	msg = append(msg, name...)
	msg = binary.BigEndian.AppendUint16(msg, qtype)
	return binary.BigEndian.AppendUint16(msg, 1) // class IN
}

// unpackAnswers decodes the first count records of body, which was rendered as the answer to query.
func unpackAnswers(query []byte, count uint16, body []byte) []mdns.RR {
	wire := slices.Concat(query, body)
	binary.BigEndian.PutUint16(wire[6:], count) // ANCOUNT

	msg := new(mdns.Msg)
	_ = msg.Unpack(wire) // this package rendered the records, so they are well-formed
	return msg.Answer
}
