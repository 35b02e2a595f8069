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

// tlsVariable returns the value of the nginx variable $ssl_NAME. All of these are empty on a connection without TLS.
func (x *exchange) tlsVariable(name string) string {
	session := x.in.Conn.Session
	if session == nil {
		return ""
	}

	switch name {
	case "protocol": // "TLS 1.3" becomes "TLSv1.3"
		return strings.Replace(tls.VersionName(session.Version), " ", "v", 1)
	case "cipher":
		return cipherSuiteName(session.CipherSuite)
	case "server_name": // escaped, because a client can send any bytes as SNI, including line breaks
		return table.EscapeArgument(x.in.Conn.ServerName, "")
	case "session_reused": // nginx uses "r" for a resumed session, and "." for a new one
		if session.Resumed {
			return "r"
		}
		return "."
	}

	// The remaining variables describe the client certificate. certVerdict is set only if this host has asked for it.
	if x.certVerdict != nil {
		return x.clientCertVariable(name)
	}
	if name == "client_verify" { // this host did not ask for a certificate, or got none
		return "NONE"
	}
	return ""
}

// cipherSuiteName returns OpenSSL's name for a cipher suite.
func cipherSuiteName(id uint16) string {
	for _, suite := range model.KnownCipherSuites {
		if suite.ID == id {
			return suite.Name
		}
	}
	return tls.CipherSuiteName(id) // TLS 1.3 suites have the same names in Go and OpenSSL
}

// clientCertVariable returns $ssl_NAME for the certificate that the client presented to this host.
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
		certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
		return strings.ReplaceAll(url.QueryEscape(string(certPEM)), "+", "%20")
	case "client_cert": // nginx sends a folded header, and servers read each fold as a space
		certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
		return strings.Join(strings.Fields(string(certPEM)), " ")
	case "client_serial":
		return fmt.Sprintf("%02X", cert.SerialNumber.Bytes())
	case "client_fingerprint":
		return fmt.Sprintf("%x", sha1.Sum(cert.Raw))
	case "client_v_start":
		return cert.NotBefore.UTC().Format(dateFormat)
	case "client_v_end":
		return cert.NotAfter.UTC().Format(dateFormat)
	case "client_v_remain":
		daysLeft := cert.NotAfter.Sub(x.startTime) / (24 * time.Hour)
		return strconv.Itoa(int(max(0, daysLeft)))
	}
	return ""
}
