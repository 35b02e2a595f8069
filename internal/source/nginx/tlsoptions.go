package nginx

import (
	"crypto/tls"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// readTLS reads the ConfigMap keys for TLS. The keys can only disable versions, ciphers and curves that minato
// supports, so one class cannot weaken the connections of another.
func (g *GlobalConfig) readTLS(keys *reader) {
	config := &g.TLS
	config.AllowCrossNamespace = keys.getBool("allow-cross-namespace-resources")
	config.BackendTLSPerIngress = keys.getBool("proxy-ssl-location-only")
	config.Suites = keys.getCipherSuites("ssl-ciphers", model.ClientCipherSuites)
	config.Curves = keys.getCurves("ssl-ecdh-curve")
	config.RejectUnknownSNI = keys.getBool("ssl-reject-handshake")
	config.OCSPStapling = keys.getBool("enable-ocsp")

	// minato has no TLS session cache, and uses session tickets instead. So ssl-session-tickets defaults to the value of
	// ssl-session-cache.
	wantsSessionCache := keys.getBoolOr("ssl-session-cache", true)
	config.NoSessionTickets = !keys.getBoolOr("ssl-session-tickets", wantsSessionCache)

	versions, ok := keys.getTLSVersions("ssl-protocols")
	if !ok {
		g.FailClosed.All = append(g.FailClosed.All, "ssl-protocols (it is not a list like \"TLSv1.2 TLSv1.3\")")
	}
	config.Versions = versions

	// minato does not support TLS early data. Accept the key only if it is off; otherwise it is listed as ignored.
	if IsOff(keys.annotations[AnnotationPrefix+"ssl-early-data"]) {
		keys.markHandled("ssl-early-data")
	}
}

// getTLSVersions parses a list of TLS versions. ok is false if the list contains an unknown word.
func (r *reader) getTLSVersions(name string) (versions model.TLSVersions, ok bool) {
	var hasTLS12, hasTLS13, hasObsolete bool
	list := strings.ToLower(r.getString(name))
	for word := range strings.FieldsSeq(list) {
		switch word {
		case "tlsv1.2":
			hasTLS12 = true
		case "tlsv1.3":
			hasTLS13 = true
		case "tlsv1.1", "tlsv1", "sslv3", "sslv2":
			hasObsolete = true
		default:
			return 0, false
		}
	}

	if hasObsolete {
		r.reportProblem(name, "minato speaks no version before TLS 1.2")
	}

	switch {
	case hasTLS12 == hasTLS13:
		return 0, true // the default allows both
	case hasTLS12:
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

// getCurves parses a colon-separated list of key exchange groups. It returns nil to select the default groups.
func (r *reader) getCurves(name string) []tls.CurveID {
	list := r.getString(name)
	if list == "" || list == "auto" {
		return nil
	}

	var curves []tls.CurveID
	var unknown []string
	for word := range strings.SplitSeq(list, ":") {
		if id, ok := curvesByName[strings.ToLower(word)]; ok {
			curves = append(curves, id)
		} else {
			unknown = append(unknown, word)
		}
	}

	anySupported := len(curves) > 0
	r.reportUnsupportedEntries(name, unknown, anySupported)
	return curves
}

// getCipherSuites parses a list in the syntax of `openssl ciphers`, and returns the usable suites that it allows. The
// order of the list is ignored, because crypto/tls has its own.
func (r *reader) getCipherSuites(name string, usable model.CipherSuites) model.CipherSuites {
	words := strings.FieldsFunc(r.getString(name), func(c rune) bool { return strings.ContainsRune(":,; \t\r\n", c) })

	var allowed, banned model.CipherSuites
	var unknown []string
	for _, word := range words {
		// Ignore @STRENGTH, which only sorts the list. Ignore @SECLEVEL too: for each suite that minato supports, every level
		// allows it with some key.
		word, _, _ = strings.Cut(word, "@")
		matched := matchCipherSuites(strings.TrimLeft(word, "!+-")) & usable
		switch {
		case word == "", word[0] == '+': // "+" only changes the order
		// "!" removes suites for good
		case word[0] == '!':
			banned |= matched
		// "-" removes suites, but a later word may add them again
		case word[0] == '-':
			allowed &^= matched
		case matched != 0:
			allowed |= matched
		case !isCipherUnusedByNginx(word):
			unknown = append(unknown, word)
		}
	}
	allowed &^= banned

	if len(words) > 0 {
		anySupported := allowed != 0
		r.reportUnsupportedEntries(name, unknown, anySupported)
	}
	return allowed
}

// isCipherUnusedByNginx reports whether an entry of a cipher list usually has no effect in ingress-nginx. That is true
// for DHE ciphers, which need ssl-dh-param, and for TLS 1.3 ciphers, which the list does not control.
func isCipherUnusedByNginx(word string) bool {
	return slices.ContainsFunc([]string{"DHE", "EDH", "TLS_AES", "TLS_CHACHA20"}, func(prefix string) bool {
		return strings.HasPrefix(word, prefix)
	})
}

// reportUnsupportedEntries reports the entries of a list that minato does not support. anySupported is true if the list
// also has supported entries.
func (r *reader) reportUnsupportedEntries(name string, unknown []string, anySupported bool) {
	unknown = plural.Truncate(unknown, 3)
	if !anySupported && !r.rejectsUnsupportedLists {
		r.reportProblem(name, "minato supports none of these, and uses its usual ones")
	} else if anySupported && len(unknown) > 0 {
		r.reportProblem(name, "minato uses only a part of this list, without %.200s", strings.Join(unknown, ", "))
	}
}

// matchCipherSuites returns the suites that match a suite name, an OpenSSL keyword, or keywords joined by "+".
func matchCipherSuites(word string) model.CipherSuites {
	keywords := strings.Split(word, "+")

	var matched model.CipherSuites
	for i, suite := range model.KnownCipherSuites {
		lacksKeyword := func(keyword string) bool { return !suiteMatchesKeyword(suite, keyword) }
		if !slices.ContainsFunc(keywords, lacksKeyword) {
			matched |= 1 << i // bit i stands for KnownCipherSuites[i]
		}
	}
	return matched
}

// suiteMatchesKeyword reports whether an OpenSSL keyword or a suite name selects the suite.
func suiteMatchesKeyword(suite model.CipherSuite, keyword string) bool {
	isCBC := strings.HasSuffix(suite.Name, "-SHA")
	switch keyword {
	case "ALL", "DEFAULT", "HIGH", "ECDH", "ECDHE", "EECDH", "kECDHE", "kEECDH":
		return true
	case "ECDSA", "AES", "AES128", "AES256", "CHACHA20":
		return strings.Contains(suite.Name, keyword)
	case "aECDSA", "aRSA": // The "a" means authentication. "RSA" alone means the key exchange without forward secrecy.
		return strings.Contains(suite.Name, keyword[1:])
	case "AESGCM":
		return strings.Contains(suite.Name, "GCM")
	case "SHA", "SHA1", "CBC", "TLSv1", "TLSv1.0":
		return isCBC
	case "TLSv1.2":
		return !isCBC
	case "FIPS":
		return strings.Contains(suite.Name, "AES")
	}
	return keyword == suite.Name || keyword == tls.CipherSuiteName(suite.ID)
}
