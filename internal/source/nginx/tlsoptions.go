package nginx

import (
	"crypto/tls"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// readTLS reads the keys of the ConfigMap about TLS. They only narrow what minato agrees to, so the settings of one
// class never make a connection weaker than another class allows.
func (g *GlobalConfig) readTLS(keys *reader) {
	t := &g.TLS
	t.AllowCrossNamespace, t.BackendTLSPerIngress = keys.getBool("allow-cross-namespace-resources"),
		keys.getBool("proxy-ssl-location-only")
	t.Suites, t.Curves = keys.getCipherSuites("ssl-ciphers", model.ClientCipherSuites), keys.getCurves("ssl-ecdh-curve")
	t.RejectUnknownSNI, t.OCSPStapling = keys.getBool("ssl-reject-handshake"), keys.getBool("enable-ocsp")

	// minato has no cache of sessions, so tickets take its place unless they are turned off.
	t.NoSessionTickets = !keys.getBoolOr("ssl-session-tickets", keys.getBoolOr("ssl-session-cache", true))
	var ok bool
	if t.Versions, ok = keys.getTLSVersions("ssl-protocols"); !ok {
		g.FailClosed.All = append(g.FailClosed.All, "ssl-protocols (it is not a list like \"TLSv1.2 TLSv1.3\")")
	}
	if IsOff(keys.annotations[AnnotationPrefix+"ssl-early-data"]) { // if it is on, it is reported as without effect
		keys.markHandled("ssl-early-data")
	}
}

// getTLSVersions reads a list of versions of TLS; ok is false if it has another word.
func (r *reader) getTLSVersions(name string) (v model.TLSVersions, ok bool) {
	var has12, has13, old bool
	for word := range strings.FieldsSeq(strings.ToLower(r.getString(name))) {
		switch word {
		case "tlsv1.2":
			has12 = true
		case "tlsv1.3":
			has13 = true
		case "tlsv1.1", "tlsv1", "sslv3", "sslv2":
			old = true
		default:
			return 0, false
		}
	}

	if old {
		r.reportProblem(name, "minato speaks no version before TLS 1.2")
	}

	switch {
	case has12 == has13:
		return 0, true
	case has12:
		return model.OnlyTLS12, true
	}
	return model.OnlyTLS13, true
}

var curvesByName = map[string]tls.CurveID{
	"x25519":             tls.X25519,
	"prime256v1":         tls.CurveP256,
	"secp256r1":          tls.CurveP256,
	"p-256":              tls.CurveP256,
	"secp384r1":          tls.CurveP384,
	"p-384":              tls.CurveP384,
	"secp521r1":          tls.CurveP521,
	"p-521":              tls.CurveP521,
	"x25519mlkem768":     tls.X25519MLKEM768,
	"secp256r1mlkem768":  tls.SecP256r1MLKEM768,
	"secp384r1mlkem1024": tls.SecP384r1MLKEM1024,
}

// getCurves reads a list of groups for the key exchange; nil stands for the usual ones.
func (r *reader) getCurves(name string) (all []tls.CurveID) {
	list := r.getString(name)
	if list == "" || list == "auto" {
		return nil
	}

	var unknown []string
	for word := range strings.SplitSeq(list, ":") {
		if id, ok := curvesByName[strings.ToLower(word)]; ok {
			all = append(all, id)
		} else {
			unknown = append(unknown, word)
		}
	}

	r.reportUnsupportedWords(name, unknown, len(all) > 0)
	return all
}

// getCipherSuites reads a list in the language of `openssl ciphers`, and returns those of the usable suites that it allows.
// Their order is lost, because crypto/tls has its own.
func (r *reader) getCipherSuites(name string, usable model.CipherSuites) model.CipherSuites {
	var allowed, banned model.CipherSuites
	var unknown []string
	words := strings.FieldsFunc(r.getString(name), func(c rune) bool { return strings.ContainsRune(":,; \t\r\n", c) })
	for _, word := range words {
		word, _, _ = strings.Cut(word, "@") // @STRENGTH sorts, and no level of security excludes a usable suite for all keys
		named := matchCipherSuites(strings.TrimLeft(word, "!+-")) & usable
		switch {
		case word == "", word[0] == '+': // it only changes the order
		case word[0] == '!':
			banned |= named
		case word[0] == '-':
			allowed &^= named
		case named != 0:
			allowed |= named
		case !isUsuallyIneffective(word):
			unknown = append(unknown, word)
		}
	}

	allowed &^= banned
	if len(words) > 0 {
		r.reportUnsupportedWords(name, unknown, allowed != 0)
	}
	return allowed
}

// isUsuallyIneffective reports whether a word of a list of ciphers usually has no effect in ingress-nginx: DHE needs
// ssl-dh-param, which is reported, and the list does not count for TLS 1.3.
func isUsuallyIneffective(word string) bool {
	return slices.ContainsFunc([]string{"DHE", "EDH", "TLS_AES", "TLS_CHACHA20"}, func(start string) bool {
		return strings.HasPrefix(word, start)
	})
}

// reportUnsupportedWords reports the words of a list that minato does not support. left says that it supports others.
func (r *reader) reportUnsupportedWords(name string, unknown []string, left bool) {
	unknown = plural.Truncate(unknown, 3)
	if !left && !r.noFallback {
		r.reportProblem(name, "minato supports none of these, and uses its usual ones")
	} else if left && len(unknown) > 0 {
		r.reportProblem(name, "minato uses only a part of this list, without %.200s", strings.Join(unknown, ", "))
	}
}

// matchCipherSuites returns the suites for a name, a keyword, or keywords that are joined by "+".
func matchCipherSuites(word string) (all model.CipherSuites) {
	for i, suite := range model.KnownCipherSuites {
		lacks := func(keyword string) bool { return !hasKeyword(suite, keyword) }
		if !slices.ContainsFunc(strings.Split(word, "+"), lacks) {
			all |= 1 << i
		}
	}
	return all
}

func hasKeyword(suite model.CipherSuite, keyword string) bool {
	has := func(part string) bool { return strings.Contains(suite.Name, part) }
	cbc := strings.HasSuffix(suite.Name, "-SHA")
	switch keyword {
	case "ALL", "DEFAULT", "HIGH", "ECDH", "ECDHE", "EECDH", "kECDHE", "kEECDH":
		return true
	case "ECDSA", "AES", "AES128", "AES256", "CHACHA20":
		return has(keyword)
	case "aECDSA", "aRSA": // "RSA" alone is the key exchange without forward secrecy
		return has(keyword[1:])
	case "AESGCM":
		return has("GCM")
	case "SHA", "SHA1", "CBC", "TLSv1", "TLSv1.0":
		return cbc
	case "TLSv1.2":
		return !cbc
	case "FIPS":
		return has("AES")
	}
	return keyword == suite.Name || keyword == tls.CipherSuiteName(suite.ID)
}
