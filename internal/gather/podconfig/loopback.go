package podconfig

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
)

// Loopback is a setting whose whole value is an address on the pod's loopback interface.
type Loopback struct {
	facts.Setting
	ContainerIndex int
	Port           uint16 // 0 if the setting has none
	Listens        bool   // the program listens at the address; otherwise it may connect to it
	// MayBeForBrowsers is true for an HTTP URL that the program may only show, to a user of `kubectl port-forward`.
	MayBeForBrowsers bool
}

const loopbackPattern = `["']?(?:([a-z][a-z0-9+:]*)://(?:\S*@)?)?(?:localhost|127\.0\.0\.1|\[::1\])(?::(\d+))?(?:[/?]\S*)?["']?`

var (
	loopbackEnvRE  = regexp.MustCompile(`^([\w.-]+)=` + loopbackPattern + `$`)
	loopbackFlagRE = regexp.MustCompile(`(?:^|\B)(--?[\w.-]+)[= ]` + loopbackPattern + `(?: |$)`)
	loopbackLineRE = regexp.MustCompile(
		`(?m)^[ \t]*((?:listen|bind)[\w-]*)[ \t:=]+` + loopbackPattern + `(?: -?::1)?;?[ \t]*$`)

	// serverWords make up the names of settings for a program's main listener, such as HOST or --http-addr.
	serverWords  = wordSet("listen bind addr address addresses host ip http grpc server web app flask run uvicorn")
	backendWords = wordSet("api backend service svc upstream endpoint addr address server")
)

// Loopbacks returns the loopback addresses in a setting. It skips scripts, which often run temporary servers.
func Loopbacks(v Value) (found []Loopback) {
	pattern, text := loopbackLineRE, v.Text
	switch {
	case v.Kind == KindEnv:
		pattern, text = loopbackEnvRE, v.Name+"="+v.Text
	case v.Kind == KindCommand && strings.ContainsAny(strings.TrimSpace(text), "\n;&"):
		return nil
	case v.Kind == KindCommand:
		pattern = loopbackFlagRE
	}

	for _, at := range pattern.FindAllStringSubmatchIndex(text, -1) {
		group := func(name string) string { return string(pattern.ExpandString(nil, name, text, at)) }
		key, scheme, port := group("$1"), baseScheme(group("$2")), parsePort(group("$3"))
		if port == 0 {
			port = facts.DefaultPort(scheme)
		}

		words := splitName(key)
		has := func(set map[string]bool) bool {
			return slices.ContainsFunc(words, func(word string) bool { return set[word] })
		}
		saysListen := slices.Contains(words, "listen") || slices.Contains(words, "bind")
		isMainListener := scheme == "" && len(words) > 0 &&
			!slices.ContainsFunc(words, func(word string) bool { return !serverWords[word] })
		// In a file, a nested key without a port may belong to a secondary listener.
		isNested := v.Kind == KindFile && at[2] > at[0]

		scan := scanner{Value: v}
		loopback := Loopback{Setting: scan.settingAt(at[2]), ContainerIndex: v.ContainerIndex, Port: port}
		switch role := classifyKey(key); {
		case role == roleSecret:
			continue
		case port != 0 && saysListen, isMainListener && !isNested:
			loopback.Listens = true
		case port != 0 && role >= roleAddress:
			loopback.MayBeForBrowsers = strings.HasPrefix(scheme, "http") && !has(backendWords)
		default:
			continue
		}
		found = append(found, loopback)
	}
	return found
}
