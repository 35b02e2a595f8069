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

// tlsVariable returns the value of the variable $ssl_NAME, as nginx defines it. All are empty without TLS.
func (x *exchange) tlsVariable(name string) string {
	session := x.in.Conn.Session
	switch {
	case session == nil:
		return ""
	case name == "protocol":
		return strings.Replace(tls.VersionName(session.Version), " ", "v", 1)
	case name == "cipher":
		return cipherSuiteName(session.CipherSuite)
	case name == "server_name": // a client can write any bytes there, such as the end of a header
		return table.EscapeArgument(x.in.Conn.ServerName, "")
	case name == "session_reused" && session.Resumed:
		return "r"
	case name == "session_reused":
		return "."
	case x.certVerdict != nil:
		return x.clientCertVariable(name)
	case name == "client_verify": // a certificate that was shown to another host counts for nothing
		return "NONE"
	}
	return ""
}

func cipherSuiteName(id uint16) string {
	for _, suite := range model.KnownCipherSuites {
		if suite.ID == id {
			return suite.Name
		}
	}
	return tls.CipherSuiteName(id) // those of TLS 1.3 have the same names in OpenSSL
}

// clientCertVariable is tlsVariable for a client that has shown a certificate to this host.
func (x *exchange) clientCertVariable(name string) string {
	const dateFormat = "Jan _2 15:04:05 2006 GMT"
	cert := x.in.Conn.Session.PeerCertificates[0]
	verdict := x.certVerdict
	switch name {
	case "client_verify":
		if verdict.Failure != "" {
			return "FAILED:" + verdict.Failure
		}
		return "SUCCESS"
	case "client_s_dn":
		return verdict.Subject
	case "client_i_dn":
		return verdict.Issuer
	case "client_escaped_cert":
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
		return strings.ReplaceAll(url.QueryEscape(string(text)), "+", "%20")
	case "client_cert": // nginx folds the lines, and a server reads a fold as a space
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
		return strings.Join(strings.Fields(string(text)), " ")
	case "client_serial":
		return fmt.Sprintf("%02X", cert.SerialNumber.Bytes())
	case "client_fingerprint":
		return fmt.Sprintf("%x", sha1.Sum(cert.Raw))
	case "client_v_start":
		return cert.NotBefore.UTC().Format(dateFormat)
	case "client_v_end":
		return cert.NotAfter.UTC().Format(dateFormat)
	case "client_v_remain":
		return strconv.Itoa(int(max(0, cert.NotAfter.Sub(x.startTime)/(24*time.Hour))))
	}
	return ""
}
