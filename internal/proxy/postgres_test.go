package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"

	"minato/internal/proxy/wire"
)

// These are the bytes of psql.
const (
	asksForTLS    = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	asksForGSSAPI = "\x00\x00\x00\x08\x04\xd2\x16\x30"
)

// database is a backend that says how its client has begun.
func database(t *testing.T, certificate tls.Certificate) string {
	return streams(t, func(c net.Conn) {
		first, how := make([]byte, 8), "direct"
		switch io.ReadFull(c, first); string(first) {
		case "startup!":
			io.WriteString(c, "plain")
			return
		case asksForTLS:
			first, how = nil, "asked"
			io.WriteString(c, "S")
		}
		secure := tls.Server(wire.WithPrefix(c, first),
			&tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"postgresql"}})
		defer secure.Close()
		io.CopyN(io.Discard, secure, 8)
		io.WriteString(secure, how)
	})
}

func TestClientsOfPostgreSQLPassATLSRoute(t *testing.T) {
	cert, _ := newCertificate(t, "db.test")
	s, target, db := startSite(t, nil), freeTarget(t), database(t, keyPair(cert))
	s.open(target, secretOf(t, "db", cert), trusting(cert), serviceAt("db", db), serviceAt("secure", db),
		gatewayAt("g", 5432, target, "protocol: TLS, hostname: pass.test, tls: {mode: Passthrough}",
			"protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: db}]}", httpsListener("web.test", "db")),
		routeTo("g", "TLSRoute", "db", to("db"), "pass.test", "end.test"),
		routeTo("g", "TLSRoute", "secure", to("secure"), "again.test"), object("BackendTLSPolicy", "p",
			`targetRefs: [{group: "", kind: Service, name: secure}], validation: {hostname: db.test, `+caRefs+"}"))
	for _, c := range []struct{ name, answers, protocol, want string }{
		{"pass.test", "S", "postgresql", "asked postgresql"}, {"pass.test", "", "postgresql", "direct postgresql"},
		{"end.test", "S", "postgresql", "plain postgresql"}, {"end.test", "", "postgresql", "plain postgresql"},
		{"again.test", "S", "", "asked "}, {"again.test", "", "postgresql", "asked postgresql"},
		{"pass.test", "NS", "", "asked "},
		{"end.test", "", "mqtt", "plain "}, {"again.test", "", "", "direct "}, // other programs
		{"web.test", "S", "", " "}, {"unknown.test", "S", "", " "},
	} {
		conn, answer := connect(t, s.secure), make([]byte, 1)
		for _, want := range []byte(c.answers) {
			io.WriteString(conn, map[byte]string{'N': asksForGSSAPI, 'S': asksForTLS}[want])
			if _, err := conn.Read(answer); answer[0] != want {
				t.Fatalf("%+v: the answer is %q, %v", c, answer, err)
			}
		}
		secure := tls.Client(conn,
			&tls.Config{ServerName: c.name, InsecureSkipVerify: true, NextProtos: strings.Fields(c.protocol)})
		io.WriteString(secure, "startup!")
		how, _ := io.ReadAll(secure)
		if got := string(how) + " " + secure.ConnectionState().NegotiatedProtocol; got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
		secure.Close()
	}
}
