package filter

import (
	"crypto/sha1"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/route/table"
)

// tlsValue returns the value of the variable $ssl_NAME, as nginx defines it. All are empty without TLS.
func (x *exchange) tlsValue(name string) string {
	s := x.in.Conn.Session
	switch {
	case s == nil:
		return ""
	case name == "protocol":
		return strings.Replace(tls.VersionName(s.Version), " ", "v", 1)
	case name == "cipher":
		return suiteName(s.CipherSuite)
	case name == "server_name": // a client can write any bytes there, such as the end of a header
		return table.EscapeArgument(x.in.Conn.ServerName, "")
	case name == "session_reused" && s.Resumed:
		return "r"
	case name == "session_reused":
		return "."
	case x.verdict != nil:
		return x.certificateValue(name)
	case name == "client_verify": // a certificate that was shown to another host counts for nothing
		return "NONE"
	}
	return ""
}

func suiteName(id uint16) string {
	for _, suite := range model.KnownCipherSuites {
		if suite.ID == id {
			return suite.Name
		}
	}
	return tls.CipherSuiteName(id) // those of TLS 1.3 have the same names in OpenSSL
}

// certificateValue is tlsValue for a client that has shown a certificate to this host.
func (x *exchange) certificateValue(name string) string {
	const date = "Jan _2 15:04:05 2006 GMT"
	c := x.in.Conn.Session.PeerCertificates[0]
	v := x.verdict
	switch name {
	case "client_verify":
		if v.Failure != "" {
			return "FAILED:" + v.Failure
		}
		return "SUCCESS"
	case "client_s_dn":
		return v.Subject
	case "client_i_dn":
		return v.Issuer
	case "client_escaped_cert":
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
		return strings.ReplaceAll(url.QueryEscape(string(text)), "+", "%20")
	case "client_cert": // nginx folds the lines, and a server reads a fold as a space
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
		return strings.Join(strings.Fields(string(text)), " ")
	case "client_serial":
		return fmt.Sprintf("%02X", c.SerialNumber.Bytes())
	case "client_fingerprint":
		return fmt.Sprintf("%x", sha1.Sum(c.Raw))
	case "client_v_start":
		return c.NotBefore.UTC().Format(date)
	case "client_v_end":
		return c.NotAfter.UTC().Format(date)
	case "client_v_remain":
		return strconv.Itoa(int(max(0, c.NotAfter.Sub(x.start)/(24*time.Hour))))
	}
	return ""
}
