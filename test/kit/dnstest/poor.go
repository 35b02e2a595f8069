package dnstest

import (
	"net"

	"github.com/miekg/dns"
)

// Long answers with 40 addresses, which need more than 512 bytes.
func Long(w dns.ResponseWriter, q *dns.Msg) { w.WriteMsg(long(q)) }

func long(q *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetReply(q)
	m.Compress = true
	for i := range byte(40) {
		m.Answer = append(m.Answer, &dns.A{A: net.IP{192, 0, 2, i},
			Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}})
	}
	return m
}

// Partial answers with 10 of the addresses of Long, and sets TC.
func Partial(w dns.ResponseWriter, q *dns.Msg) {
	m := long(q)
	m.Answer, m.Truncated = m.Answer[:10], true
	w.WriteMsg(m)
}

// CutOff is Long without its last bytes, and without TC. A record has 16 bytes.
func CutOff(bytes int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		wire, _ := long(q).Pack()
		w.Write(wire[:len(wire)-bytes])
	}
}

// BareHeader answers with a response code, and does not repeat the question.
func BareHeader(code int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		w.WriteMsg(&dns.Msg{MsgHdr: dns.MsgHdr{Id: q.Id, Response: true, Rcode: code}})
	}
}

// WithoutEDNS answers plain queries with one address, and leaves those with EDNS to reject.
func WithoutEDNS(reject dns.HandlerFunc) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		if q.IsEdns0() != nil {
			reject(w, q)
		} else {
			Answering("192.0.2.1", 60)(w, q)
		}
	}
}
