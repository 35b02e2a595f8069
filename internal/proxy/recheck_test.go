package proxy

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// socket is an open WebSocket to echoUpgrade.
type socket struct {
	net.Conn
	lines *bufio.Reader
}

// openSocket opens a WebSocket at /chat of a host, as the user ada and through a proxy for 10.0.0.1.
func openSocket(t *testing.T, c net.Conn, host string) socket {
	t.Helper()
	fmt.Fprintf(c, "GET /chat HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Key: k\r\nX-Forwarded-For: 10.0.0.1\r\nX-Group: beta\r\n%s\r\n\r\n", host, basicHeader("ada:secret"))
	lines := bufio.NewReader(c)
	if res, err := http.ReadResponse(lines, nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("%s: %v %v", host, res, err)
	}
	return socket{c, lines}
}

func (s socket) echoes() bool {
	io.WriteString(s, "hello\n")
	line, _ := s.lines.ReadString('\n')
	return line == "echo hello\n"
}

// socketCase has the objects of one host before and after an edit. In them, @ stands for the name of that host.
type socketCase struct {
	before, after string
	staysOpen     bool
}

// checkSockets opens a WebSocket for each case, makes all edits at once, and checks which sockets are left. closed must
// be a case whose socket is closed. apply serves the objects, together with those that all cases share.
func checkSockets(t *testing.T, s *site, cases map[string]socketCase, closed socketCase, apply func(string)) {
	// A socket that stays open shows no sign of its check. So wait until two passes have closed other sockets.
	const first, second = "first witness", "second witness"
	cases[first], cases[second] = closed, closed

	names := slices.Sorted(maps.Keys(cases))
	host := func(name string) string { return fmt.Sprint("h", slices.Index(names, name)) }
	applyEdits := func(isEdited func(name string) bool) {
		var objects strings.Builder
		for _, name := range names {
			text := cases[name].before
			if isEdited(name) {
				text = cases[name].after
			}
			objects.WriteString(strings.ReplaceAll(text, "@", host(name)))
		}
		apply(objects.String())
	}

	applyEdits(func(string) bool { return false })
	sockets := map[string]socket{}
	for _, name := range names {
		sockets[name] = openSocket(t, connect(t, s.plain), host(name))
	}

	applyEdits(func(name string) bool { return name != second })
	expectClosed(t, sockets[first].lines)
	applyEdits(func(string) bool { return true })
	expectClosed(t, sockets[second].lines)

	for name, c := range cases {
		if !c.staysOpen {
			t.Run(name, func(t *testing.T) { expectClosed(t, sockets[name].lines) })
		} else if !sockets[name].echoes() {
			t.Errorf("%s: the WebSocket was closed", name)
		}
	}
}

// usersOf is a Secret with the name of the host.
func usersOf(passwords string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, metadata: {name: @}, stringData: {auth: %q}}\n", passwords)
}

func patientSite(t *testing.T) *site {
	return startSite(t, func(c *Config) { c.Timeouts.BackendIO = 10 * wait })
}

func TestAnEditOfAnIngressClosesTheWebSocketsThatItRefuses(t *testing.T) {
	const (
		local, office = "allowlist-source-range=127.0.0.0/8", "allowlist-source-range=192.0.2.0/24"
		login         = "auth-url=http://auth.default.svc.cluster.local/"
		asksFor       = login + "?tenant=$1"
		onlyBeta      = `configuration-snippet=if ($http_x_group != "beta") { return 403; } more_clear_input_headers X-Group;`
		fallback      = "defaultBackend: {service: {name: auth, port: {number: 80}}}, "
		ada           = "ada:{PLAIN}secret\n"
	)
	for _, class := range []string{"minato", "nginx"} {
		t.Run(class, func(t *testing.T) {
			named := func(name, path string, annotations ...string) string {
				text := tlsIngress(name, class, "@"+path, append(annotations, "ssl-redirect=false")...)
				return strings.ReplaceAll(text, "service: {name: "+name+",", "service: {name: app,")
			}
			at := func(path string, annotations ...string) string { return named("@", path, annotations...) }
			captures := func(text string) string { return "configuration-snippet=if ($uri ~ ^/(" + text + ")) { set $a b; }" }
			open, password := at("/"), at("/", "auth-type=basic", "auth-secret=@")

			cases := map[string]socketCase{
				"no edit":                         {open, open, true},
				"another setting":                 {open, at("/", "proxy-body-size=1m"), true},
				"a narrower path":                 {open, at("/chat"), true},
				"another path":                    {open, at("/other"), false},
				"an allowlist with it":            {open, at("/", local), true},
				"an allowlist without it":         {at("/", local), at("/", office), false},
				"a denylist":                      {open, at("/", "denylist-source-range=127.0.0.1"), false},
				"a mistake in an allowlist":       {open, at("/", "allowlist-source-range=office"), false},
				"a protected Ingress below":       {open, open + named("@-chat", "/chat", office), false},
				"an open Ingress below":           {open, open + named("@-chat", "/chat"), true},
				"a redirect":                      {open, at("/", "permanent-redirect=https://example.com"), false},
				"only HTTPS":                      {open, at("/", "force-ssl-redirect=true"), false},
				"its password":                    {open, password + usersOf(ada), true},
				"another user":                    {password + usersOf(ada), password + usersOf(ada+"bob:{PLAIN}b"), true},
				"a changed password":              {password + usersOf(ada), password + usersOf("ada:{PLAIN}new"), false},
				"a new login":                     {open, at("/", login), false},
				"the same login":                  {at("/", login), at("/", login, "proxy-body-size=1m"), true},
				"a header that a snippet removes": {at("/", onlyBeta), at("/", onlyBeta, "proxy-body-size=1m"), true},
				"a login and a list with it":      {at("/", login), at("/", login, local), true},
				"a login and a list without it":   {at("/", login), at("/", login, office), false},
				"a login that it has skipped":     {at("/", login, local, "satisfy=any"), at("/", login), false},
				"a default backend":               {open, strings.Replace(at("/other"), "rules:", fallback+"rules:", 1), false},
				"a longer list instead of a login": {at("/", login, local, "satisfy=any"),
					at("/", login, local+",10.0.0.0/8", "satisfy=any"), true},
				"no list instead of a login":  {at("/", login, local, "satisfy=any"), at("/", login, office, "satisfy=any"), false},
				"another capture for a login": {at("/", asksFor, captures("c")), at("/", asksFor, captures("ch")), false},
				"the same capture":            {at("/", asksFor, captures("c")), at("/", asksFor, captures("c"), local), true},
				"no login any more":           {at("/", login), open, true},
			}

			s := patientSite(t)
			s.takeOver(nil)
			auth, questions := countingBackend(t, http.StatusOK)
			shared := ownClass + serviceAt("app", echoUpgrade(t)) + serviceAt("auth", auth)
			checkSockets(t, s, cases, cases["a denylist"], func(objects string) {
				s.apply(shared, objects)
				poll.Until(t, "listening", s.Listening)
			})
			if questions.Load() != 6 {
				t.Errorf("the auth server was asked %d times, want once for each of six handshakes", questions.Load())
			}
		})
	}
}

func TestAnEditOfARouteClosesTheWebSocketsThatItRefuses(t *testing.T) {
	route := func(rules string) string { return routeTo("g", "HTTPRoute", "@", rules, "@") }
	group := func(name string) string {
		return route("{matches: [{headers: [{name: X-Group, value: " + name + "}]}], " + refs("app") + "}")
	}
	protected := func(keys string) string { return route(ruleWith("/", protectedBy("@"))) + configMap("@", keys) }
	open := route(to("app"))

	cases := map[string]socketCase{
		"its header":           {open, group("beta"), true},
		"another header":       {group("beta"), group("staff"), false},
		"another backend":      {open, route(to("other")), true},
		"another Gateway":      {open, routeTo("missing", "HTTPRoute", "@", to("app"), "@"), false},
		"a list with it":       {open, protected("allowlist-source-range: 10.0.0.0/8"), true},
		"an edit of the list":  {protected("allowlist-source-range: 10.0.0.0/8"), protected(onlyOffice), false},
		"a rate limit":         {open, protected(twoRequests), true},
		"a missing protection": {open, route(ruleWith("/", protectedBy("missing"))), false},
	}

	s, target, app := patientSite(t), freeTarget(t), echoUpgrade(t)
	shared := withParameters(gatewayAt("g", 80, target, plainListener), trustLoopback) +
		serviceAt("app", app) + serviceAt("other", app)
	checkSockets(t, s, cases, cases["another header"], func(objects string) { s.open(target, shared, objects) })
}

func TestAnEditOfAGatewayClosesTheWebSocketsThatItRefuses(t *testing.T) {
	const login = "auth, http: {allowedResponseHeaders: [X-User]}"
	for name, c := range map[string]struct{ before, after, parameters string }{
		"a new login":             {"", listenerAuth(login), trustLoopback},
		"another server":          {listenerAuth(login), listenerAuth("other" + login), trustLoopback},
		"a proxy loses its trust": {listenerAuth(login), listenerAuth(login), "use-forwarded-headers: 'false'"},
	} {
		t.Run(name, func(t *testing.T) {
			s, target := patientSite(t), freeTarget(t)
			auth := backend(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-User", "ada") })
			shared := serviceAt("app", echoUpgrade(t)) + serviceAt("auth", auth) + serviceAt("otherauth", auth) +
				configMap("c", "allowlist-source-range: 10.0.0.0/8")
			gateway := func(filters, parameters string) string {
				return withParameters(gatewayAt("g", 80, target, plainListener+filters), parameters)
			}

			// While the listener is unchanged, an edit of another route leaves the WebSocket open.
			protected := routeTo("g", "HTTPRoute", "@", ruleWith("/", protectedBy("c")), "@")
			cases := map[string]socketCase{"no edit": {protected, protected, true}}
			checkSockets(t, s, cases, socketCase{protected, routeTo("missing", "HTTPRoute", "@", to("app")), false},
				func(objects string) { s.open(target, shared, gateway(c.before, trustLoopback), objects) })

			socket := openSocket(t, connect(t, s.plain), "h1")
			s.apply(shared, gateway(c.after, c.parameters), strings.ReplaceAll(protected, "@", "h1"))
			expectClosed(t, socket.lines)
		})
	}
}

func TestAnEditClosesTheTLSConnectionsThatItRefuses(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = 10 * wait })
	at, trust := tlsBackend(t, "a")
	ingress := w.change(w.serve("x", at), passing)
	allow := func(cidr string) {
		w.change(ingress, func(i *model.Ingress) {
			i.EditPolicy().Access = &model.AccessControl{Allow: []netip.Prefix{netip.MustParsePrefix(cidr)}}
		})
	}
	c := w.dialX(t, trust, "")
	c.expect("a x me")

	allow("127.0.0.0/8")
	w.awaitRecheck(t)
	io.WriteString(c, "still\n")
	c.expect("echo still")

	allow("192.0.2.0/24")
	expectClosed(t, c.r)
}

// awaitRecheck returns when two further passes have each closed a WebSocket.
func (w *world) awaitRecheck(t *testing.T) {
	witness := w.serve("witness", echoUpgrade(t))
	for range 2 {
		w.change(witness, func(*model.Ingress) {})
		socket := openSocket(t, connect(t, w.plain), "witness")
		w.change(witness, func(i *model.Ingress) {
			i.EditPolicy().Access = &model.AccessControl{Deny: []netip.Prefix{netip.PrefixFrom(loopback, 8)}}
		})
		expectClosed(t, socket.lines)
	}
}

func TestAnEditOfATLSRouteClosesTheConnectionsThatItRefuses(t *testing.T) {
	certificate, _ := newCertificate(t, "x")
	pair := &tls.Config{Certificates: []tls.Certificate{keyPair(certificate)}}
	echo := func(c net.Conn) {
		for lines := bufio.NewScanner(c); lines.Scan(); {
			fmt.Fprintln(c, "echo", lines.Text())
		}
	}

	t.Run("Passthrough", func(t *testing.T) {
		checkTLSRoute(t, certificate, "{mode: Passthrough}", func(c net.Conn) { echo(tls.Server(c, pair)) })
	})
	t.Run("Terminate", func(t *testing.T) {
		checkTLSRoute(t, certificate, "{mode: Terminate, certificateRefs: [{name: x}]}", echo)
	})
}

func checkTLSRoute(t *testing.T, certificate *model.Certificate, mode string, echo func(net.Conn)) {
	s, target := patientSite(t), freeTarget(t)
	shared := secretOf(t, "x", certificate) + serviceAt("app", streams(t, echo)) +
		gatewayAt("g", 443, target, "protocol: TLS, tls: "+mode)
	names := []string{"kept.test", "second.test", "first.test"}
	s.open(target, shared, routeTo("g", "TLSRoute", "r", to("app"), names...))

	var sockets []socket
	for i, name := range names {
		c := tls.Client(connect(t, s.secure), &tls.Config{ServerName: name, InsecureSkipVerify: true})
		sockets = append(sockets, socket{c, bufio.NewReader(c)})
		if !sockets[i].echoes() {
			t.Fatalf("%s does not answer", name)
		}
	}

	for kept := 2; kept > 0; kept-- {
		s.apply(shared, routeTo("g", "TLSRoute", "r", to("app"), names[:kept]...))
		expectClosed(t, sockets[kept].lines)
	}
	if !sockets[0].echoes() {
		t.Error("the connection of the remaining name was closed")
	}

	withoutGrant := "{backendRefs: [{name: app, namespace: other, port: 80}]}"
	s.apply(shared, routeTo("g", "TLSRoute", "r", withoutGrant, names[0]))
	expectClosed(t, sockets[0].lines)
}

func TestAStreamOfEventsEndsOnceItIsRefusedAndOld(t *testing.T) {
	open := tlsIngress("app", "nginx", "x/", "ssl-redirect=false")
	other := tlsIngress("other", "nginx", "y/")
	for name, c := range map[string]struct {
		after, timeout string
		continues      bool
	}{
		"an allowlist":      {tlsIngress("app", "nginx", "x/", "allowlist-source-range=192.0.2.0/24"), "1ms", false},
		"a deletion":        {strings.Replace(open, "name: app,", "name: renamed,", 1), "1ms", false},
		"another edit":      {tlsIngress("app", "nginx", "x/", "proxy-body-size=2m"), "1ms", true},
		"a recent deletion": {"", "240s", true},
	} {
		t.Run(name, func(t *testing.T) {
			eachProtocol(t, func(t *testing.T, http2 bool) {
				edited := make(chan struct{})
				shared := ownClass + other + serviceAt("app", backend(t, func(w http.ResponseWriter, r *http.Request) {
					http.NewResponseController(w).Flush()
					select {
					case <-edited:
						io.WriteString(w, "an event")
					case <-r.Context().Done():
					}
				}))
				s := patientSite(t)
				s.takeOver(map[string]string{"worker-shutdown-timeout": c.timeout})
				s.apply(shared, open)
				poll.Until(t, "listening", s.Listening)

				res, err := s.client(http2, nil).Get("https://x/")
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				time.Sleep(time.Millisecond) // the short timeout
				s.apply(shared, c.after)
				close(edited)

				events, err := io.ReadAll(res.Body)
				if (err == nil) != c.continues || (len(events) > 0) != c.continues {
					t.Errorf("got %q and the error %v", events, err)
				}
			})
		})
	}
}

// pausedConn blocks its second write, which ends a TLS 1.3 handshake, until pause has returned.
type pausedConn struct {
	net.Conn
	writes int
	pause  func()
}

func (c *pausedConn) Write(p []byte) (int, error) {
	if c.writes++; c.writes == 2 {
		c.pause()
	}
	return c.Conn.Write(p)
}

func TestAnEditDuringTheHandshakeOfATLSRouteCounts(t *testing.T) {
	certificate, _ := newCertificate(t, "x")
	s, target := patientSite(t), freeTarget(t)
	shared := secretOf(t, "x", certificate) +
		serviceAt("app", streams(t, func(c net.Conn) { io.WriteString(c, "secret") })) +
		serviceAt("fallback", streams(t, func(c net.Conn) { io.WriteString(c, "public") })) +
		gatewayAt("g", 443, target, "protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: x}]}") +
		routeTo("g", "TLSRoute", "wildcard", to("fallback"), "'*.shop.test'")
	before := routeTo("g", "TLSRoute", "r", to("app"), "kept.test", "removed.test", "db.shop.test")
	s.open(target, shared, before)

	for name, want := range map[string]string{"kept.test": "secret", "removed.test": "", "db.shop.test": "public"} {
		s.apply(shared, before)
		edit := func() { s.apply(shared, routeTo("g", "TLSRoute", "r", to("app"), "kept.test")) }
		conn := &pausedConn{Conn: connect(t, s.secure), pause: edit}
		got, _ := io.ReadAll(tls.Client(conn, &tls.Config{ServerName: name, InsecureSkipVerify: true}))
		if string(got) != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}

	// The backend of a passthrough listener must not get decrypted data.
	passthrough := strings.Replace(shared, "mode: Terminate, certificateRefs: [{name: x}]", "mode: Passthrough", 1)
	conn := &pausedConn{Conn: connect(t, s.secure), pause: func() { s.apply(passthrough, before) }}
	got, _ := io.ReadAll(tls.Client(conn, &tls.Config{ServerName: "kept.test", InsecureSkipVerify: true}))
	if len(got) > 0 {
		t.Errorf("after a change of the listener's mode, got %q", got)
	}
}
