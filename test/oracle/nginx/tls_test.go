//go:build linux

package nginx

import (
	"crypto"
	"crypto/rand"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"net/url"
	"strings"
	"testing"
	"time"
)

const verifyField = "web header Ssl-Client-Verify"

func commonName(name string) *x509.Certificate {
	return &x509.Certificate{Subject: pkix.Name{CommonName: name}}
}

func newCA(issuer *tls.Certificate, name string) keys {
	c := commonName(name)
	c.IsCA, c.KeyUsage = true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
	return issue(issuer, c)
}

// chainOf returns a client certificate with the CAs that it is sent with, the one that signs it first.
func chainOf(c *x509.Certificate, cas ...keys) *tls.Certificate {
	k := issue(cas[0].pair(), c)
	for _, ca := range cas {
		k.certificate += ca.certificate
	}
	return k.pair()
}

func caSecret() string { return secret("ca", map[string]string{"ca.crt": testCA().certificate}) }

// mutualTLS is app.test with client certificates of testCA.
func mutualTLS(mode string, more map[string]string, requests ...request) installation {
	c := installation{tls: true, manifests: caSecret(), requests: requests,
		annotations: map[string]string{"auth-tls-secret": "default/ca", "auth-tls-verify-client": mode}}
	maps.Copy(c.annotations, more)
	return c
}

func showing(c *tls.Certificate, status string) request {
	return request{url: "https://app.test/", certificate: c, expect: outcome{"status": status}}
}

func TestModesOfClientCertificates(t *testing.T) {
	ca, stranger := testCA().pair(), newCA(nil, "other CA")
	first := newCA(ca, "first")
	old, server := commonName("old"), commonName("server")
	old.NotBefore, old.NotAfter = time.Now().Add(-2*time.Hour), time.Now().Add(-time.Hour)
	server.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	for n, mode := range []string{"on", "optional", "optional_no_ca", "off"} {
		var requests []request
		for _, row := range []struct {
			certificate *tls.Certificate
			statuses    string // for each mode
		}{
			{clientKeys().pair(), "200 200 200 200"},
			{nil, "400 200 200 200"},
			{issue(nil, commonName("self")).pair(), "400 400 200 200"},
			{issue(stranger.pair(), commonName("client")).pair(), "400 400 200 200"},
			{chainOf(commonName("client"), stranger), "400 400 200 200"},
			{chainOf(commonName("client"), newCA(stranger.pair(), "below")), "400 400 200 200"},
			{issue(ca, old).pair(), "400 400 400 200"},
			{issue(stranger.pair(), old).pair(), "400 400 400 200"},
			{issue(ca, server).pair(), "400 400 400 200"},
			{chainOf(commonName("one between"), first), "200 200 200 200"},
			{chainOf(commonName("two between"), newCA(first.pair(), "second"), first), "400 400 200 200"},
		} {
			r := showing(row.certificate, strings.Fields(row.statuses)[n])
			r.header = []string{"SSL-Client-Verify: SUCCESS", "ssl-client-subject-dn: CN=admin"}
			requests = append(requests, r)
		}
		t.Run(mode, func(t *testing.T) { compare(t, mutualTLS(mode, nil, requests...)) })
	}
}

func TestTheCertificateForTheBackend(t *testing.T) {
	rich := &x509.Certificate{SerialNumber: big.NewInt(0x0abc), NotBefore: time.Unix(1e9, 0),
		NotAfter: time.Now().Add(36 * time.Hour),
		Subject: pkix.Name{CommonName: ` Jürgen "J" <a+b>; `,
			Country: []string{"DE"}, Organization: []string{"Shop, Inc."}, OrganizationalUnit: []string{"a", "#b"},
			ExtraNames: []pkix.AttributeTypeAndValue{
				{Type: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 1}, Value: "j@example.com"},
				{Type: asn1.ObjectIdentifier{1, 2, 3, 4}, Value: "other"}}}}
	own := issue(testCA().pair(), rich)
	r := showing(own.pair(), "200")
	overHTTP2, older := r, r
	overHTTP2.http2, overHTTP2.header = true, []string{"ssl-client-cert: mine"}
	older.tls = &tls.Config{MaxVersion: tls.VersionTLS12,
		CipherSuites: []uint16{tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256}}
	const variables = `proxy_set_header X-TLS "$ssl_protocol $ssl_cipher $ssl_server_name $ssl_session_reused";
		proxy_set_header X-Client "$ssl_client_serial $ssl_client_fingerprint $ssl_client_v_start $ssl_client_v_end";
		proxy_set_header X-Days $ssl_client_v_remain;`
	c := mutualTLS("on", map[string]string{"auth-tls-pass-certificate-to-upstream": "true",
		"configuration-snippet": variables}, r, overHTTP2, older)
	c.masks = []string{strings.ReplaceAll(url.QueryEscape(own.certificate), "+", "%20"), "CERTIFICATE",
		fmt.Sprintf("%x", sha1.Sum(own.pair().Leaf.Raw)), "FINGERPRINT",
		rich.NotAfter.UTC().Format("Jan _2 15:04:05 2006"), "END"}
	for _, suite := range []uint16{tls.TLS_AES_128_GCM_SHA256,
		tls.TLS_AES_256_GCM_SHA384, tls.TLS_CHACHA20_POLY1305_SHA256} {
		c.masks = append(c.masks, tls.CipherSuiteName(suite), "SUITE") // Go chooses by the CPU
	}
	compare(t, c)
}

func TestOnlyTheProxyDescribesTheCertificate(t *testing.T) {
	compare(t, mutualTLS("optional", nil,
		request{url: "https://app.test/", header: []string{"Connection: ssl-client-verify"},
			expect: outcome{verifyField: "NONE"}},
		request{url: "https://app.test/", header: []string{"ssl-client-cert: mine"},
			differs: differences{"web header Ssl-Client-Cert": trustedHeaders}}))
}

func TestPlainHTTPCannotAvoidClientCertificates(t *testing.T) {
	for redirect, status := range map[string]string{"true": "308", "false": "403"} {
		t.Run(redirect, func(t *testing.T) {
			r := request{url: "http://app.test/a", header: []string{"ssl-client-verify: SUCCESS"},
				expect: outcome{"status": status, "web request": ""}}
			if status == "403" {
				r.differs = differences{"*": plainWithMTLS}
			}
			compare(t, mutualTLS("on", map[string]string{"ssl-redirect": redirect}, r))
		})
	}
}

func TestTheSubjectOfAClientCertificate(t *testing.T) {
	denied := func(r request) request {
		r.differs = differences{"body": ownPages, "header *Content-*": ownPages}
		return r
	}
	c := mutualTLS("optional", map[string]string{"auth-tls-match-cn": `CN=(client|a\.b)$`},
		showing(clientKeys().pair(), "200"), showing(issue(testCA().pair(), commonName("a.b")).pair(), "200"),
		denied(showing(issue(testCA().pair(), commonName("clients")).pair(), "403")), denied(showing(nil, "403")),
		showing(issue(nil, commonName("client")).pair(), "400"),
		denied(request{url: "http://app.test/", expect: outcome{"status": "403"}}))
	compare(t, c)
}

func TestTheErrorPageForClientCertificates(t *testing.T) {
	const page = "https://help.test/certificates"
	c := mutualTLS("on", map[string]string{"auth-tls-error-page": page}, showing(clientKeys().pair(), "200"),
		showing(nil, "302"), showing(issue(nil, commonName("client")).pair(), "302"))
	compare(t, c)
}

func TestClientCertificatesAreForTheWholeHost(t *testing.T) {
	own := clientKeys().pair()
	over := func(name, host, status string) request {
		return request{url: "https://" + name + "/", header: []string{"Host: " + host}, certificate: own,
			expect: outcome{"status": status}}
	}
	coalesced := over("other.test", "app.test", "421")
	coalesced.http2 = true
	compare(t, installation{
		manifests: caSecret() + ingress("other", nil, "other.test Prefix / web tls") +
			ingress("open", nil, "app.test Prefix /open web tls") +
			ingress("admin", map[string]string{"auth-tls-secret": "default/ca", "server-alias": "alias.app.test"},
				"app.test Prefix /admin web"),
		requests: []request{
			{url: "https://app.test/open", expect: outcome{"status": "400"}},
			{url: "https://app.test/open", certificate: own, expect: outcome{verifyField: "SUCCESS"}},
			{url: "https://app.test/nothing", expect: outcome{"status": "400"}},
			{url: "https://alias.app.test/open", expect: outcome{"status": "400"}},
			{url: "https://alias.app.test/open", certificate: own, expect: outcome{verifyField: "SUCCESS"}},
			over("other.test", "app.test", "421"), coalesced, over("alias.app.test", "app.test", "421"),
			over("unknown.test", "app.test", "400"), over(proxyAddr, "app.test", "400"),
			over("app.test", "other.test", "200"),
		}})
}

// revoking returns a list of revoked certificates that is valid until a time.
func revoking(ca keys, until time.Time, all ...*tls.Certificate) string {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-2 * time.Hour), NextUpdate: until}
	for _, c := range all {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: c.Leaf.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	der := must(x509.CreateRevocationList(rand.Reader, list, ca.pair().Leaf, ca.pair().PrivateKey.(crypto.Signer)))
	return string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
}

func TestChainsAndRevokedCertificates(t *testing.T) {
	root, soon, past := newCA(nil, "root"), time.Now().Add(time.Hour), time.Now().Add(-time.Hour)
	middle := newCA(root.pair(), "middle")
	good, lost := issue(root.pair(), commonName("good")).pair(), issue(root.pair(), commonName("lost")).pair()
	below, both := issue(middle.pair(), commonName("below")).pair(), root.certificate+middle.certificate
	for name, row := range map[string]struct {
		cas, lists, statuses string // for good, lost and below
	}{
		"a CA between that is not sent": {root.certificate, "", "200 200 400"},
		"a CA between in the Secret":    {both, "", "200 200 200"},
		"no root":                       {middle.certificate, "", "400 400 400"},
		"revoked":                       {both, revoking(root, soon, lost) + revoking(middle, soon), "200 400 200"},
		"a revoked CA":                  {both, revoking(root, soon, middle.pair()) + revoking(middle, soon), "200 200 400"},
		"a CA without a list":           {both, revoking(root, soon), "200 200 400"},
		"an expired list":               {both, revoking(root, past), "400 400 400"},
	} {
		t.Run(name, func(t *testing.T) {
			s := strings.Fields(row.statuses)
			c := mutualTLS("on", nil, showing(good, s[0]), showing(lost, s[1]), showing(below, s[2]))
			data := map[string]string{"ca.crt": row.cas}
			if row.lists != "" {
				data["ca.crl"] = row.lists
			}
			c.manifests = secret("ca", data)
			compare(t, c)
		})
	}
}

func TestVerifiedBackends(t *testing.T) {
	withKey, stranger := clientKeys().data(), newCA(nil, "other CA").certificate
	withKey["ca.crt"] = testCA().certificate
	secrets := caSecret() + secret("both", withKey) + secret("key", clientKeys().data()) +
		secret("stranger", map[string]string{"ca.crt": stranger})
	for name, row := range map[string]struct {
		annotations string
		expect      outcome
		backend     keys
	}{
		"verified": {annotations: "secret=default/ca verify=on name=backend.test",
			expect: outcome{"web tls": "name="}},
		"both sides": {annotations: "secret=default/both verify=on name=backend.test server-name=on",
			expect: outcome{"web tls": "name=backend.test client=client"}},
		"a common name": {annotations: "secret=default/ca verify=on name=db.test",
			expect:  outcome{"status": "200"},
			backend: issue(testCA().pair(), commonName("db.test"))},
		"another name": {annotations: "secret=default/ca verify=on name=db.test",
			expect: outcome{"status": "502"}},
		"no name": {annotations: "secret=default/ca verify=on", expect: outcome{"status": "502"}},
		"another CA": {annotations: "secret=default/stranger verify=on name=backend.test",
			expect: outcome{"status": "502"}},
		"not verified": {annotations: "secret=default/stranger", expect: outcome{"status": "200"}},
		"no Secret":    {annotations: "verify=on", expect: outcome{"status": "200"}},
		"no CA":        {annotations: "secret=default/key verify=on", expect: outcome{"web tls": "name="}},
		"no common cipher": {annotations: "secret=default/ca protocols=TLSv1.2 ciphers=aRSA",
			expect: outcome{"status": "502"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := installation{manifests: secrets, annotations: map[string]string{"backend-protocol": "HTTPS"},
				requests: []request{{url: "http://app.test/", expect: row.expect}}}
			for pair := range strings.FieldsSeq(row.annotations) {
				key, value, _ := strings.Cut(pair, "=")
				c.annotations["proxy-ssl-"+key] = value
			}
			if row.backend != (keys{}) {
				c.backendTLS = &tls.Config{Certificates: []tls.Certificate{*row.backend.pair()}}
			}
			compare(t, c)
		})
	}
}

func TestSettingsForHandshakes(t *testing.T) {
	const aes128, aes256 = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"
	accepted, refused := outcome{"status": "200"}, outcome{"error": noHandshake}
	with := func(config *tls.Config, expect outcome) request {
		return request{url: "https://app.test/", tls: config, expect: expect}
	}
	only := func(suite uint16) *tls.Config {
		return &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{suite}}
	}
	weak, strong := only(tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256), only(tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)
	newest := &tls.Config{MinVersion: tls.VersionTLS13}
	curve := func(id tls.CurveID) *tls.Config { return &tls.Config{CurvePreferences: []tls.CurveID{id}} }
	type data = map[string]string
	for name, c := range map[string]installation{
		"TLS 1.3": {keys: data{"ssl-protocols": "TLSv1.3"},
			requests: []request{with(newest, accepted), with(strong, refused),
				{url: "https://unknown.test/", header: []string{"Host: app.test"}, tls: strong, expect: refused}}},
		"TLS 1.2": {keys: data{"ssl-protocols": "TLSv1.2"},
			requests: []request{with(newest, refused), with(strong, accepted)}},
		"ciphers": {keys: data{"ssl-ciphers": "EECDH+AESGCM:!AES128"},
			requests: []request{with(newest, accepted), with(strong, accepted), with(weak, refused)}},
		"ciphers of a host": {keys: data{"ssl-ciphers": aes128}, annotations: data{"ssl-ciphers": aes256},
			requests: []request{with(strong, accepted), with(weak, refused),
				{url: "https://unknown.test/", header: []string{"Host: app.test"}, tls: weak, expect: accepted,
					differs: differences{"*": defaultCertificate}}}},
		"curves": {keys: data{"ssl-ecdh-curve": "secp384r1"},
			requests: []request{with(curve(tls.CurveP384), accepted), with(curve(tls.X25519), refused)}},
		"unknown names": {keys: data{"ssl-reject-handshake": "true"},
			requests: []request{with(nil, accepted), {url: "https://unknown.test/", expect: refused},
				{url: "https://" + proxyAddr + "/", tls: strong, expect: refused}}},
	} {
		c.tls = true
		t.Run(name, func(t *testing.T) { compare(t, c) })
	}
}
