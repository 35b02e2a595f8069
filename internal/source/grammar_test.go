package source_test

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Random bytes rarely get past the first check of a reader. So some fuzzers of this package use their bytes as
// choices in a grammar, and then damage some of the results a little.

// grammar has the alternatives of each symbol, separated by " | ". <name> stands for another symbol. The first
// alternative must not be recursive.
var grammar = map[string]string{
	"number": "1 | 0 | 80 | 100 | 301 | 403 | -1 | 65536 | 2147483648 | 9223372036854775807 | 1e9 | 0x10 | 007 | 1.5",
	"bool":   "true | false | True | on | off | 1 | yes | ",
	"size":   "<number>m | <number>k | <number>G | <number> | m | <number>bb",
	"word":   "web | db | a | users | X-User | a.b | * | é | İ | _ | - |  | \xff | \x00",
	"host": "shop.test | www.shop.test | *.shop.test |  | SHOP.test | other.test | <word>.test | www. | *. | . | " +
		"<ip> | [::1]",
	"ip": "192.0.2.1 | 192.0.2.<number> | 192.0.2.255 | 10.244.1.1 | 0.0.0.0 | 255.255.255.255 | 2001:db8::1 | " +
		"fd00:244::1 | :: | ::ffff:192.0.2.1 | fe80::1%eth0 | 010.0.0.1 | ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
	"cidr":   "192.0.2.0/24 | <ip>/<bits> | <ip> | 0.0.0.0/0 | ::/0 | fd00:244::/48",
	"bits":   "24 | 0 | 1 | 31 | 32 | 33 | 64 | 96 | 120 | 128 | -1",
	"cidrs":  "<cidr> | <cidr>,<cidrs> | <cidr>, <cidrs> | , |  | <cidr>\n<cidrs>",
	"range":  "<cidr> | <ip>-<ip> | <ip> - <ip> | <ip>- | 192.0.2.10-192.0.2.12",
	"hosts":  "<host> | <host>,<hosts> | ~^<host>$ | <host> <hosts>",
	"words":  "<word> | <word>, <words> | <number>,<words>",
	"name":   "users | default/users | headers | other/headers | web | cert | / | <word>/<word>/<word> | <word>",
	"var":    "$1 | $2 | $9 | ${1} | $host | $request_uri | ${scheme} | $http_x | $arg_ | $user | $ | ${ | $$ | $0",
	"text":   "<word> | <var> | <text><text> | <text>?<text> | <text>&<text> | ? | %2F | <text> <text>",
	"path":   "/ | /admin | /admin/ | /<word><path> | /<regex> | /.well-known/acme-challenge/x | // | /.. | /%2f | /% | ",
	"regex":  "(.*) | <word> | <regex><regex> | (<regex>) | (/|$) | [a-z]+ | (?!a) | \\1 | a{<number>} | ( | \\ | $ | \\Q",
	"target": "/<text> | <url> | <text> | /",
	"url":    "http://<host>/<text> | https://<host>:<number><path> | <var>://<var><text> | http://$host? | http://",

	"snippet": "<directive> | <directive>\n<snippet> | <directive> <snippet> | # <word>\n<snippet> | <block><snippet>",
	"block": "location <path> { <snippet> } | if (<var> <operator> <argument>) {\n<snippet>\n} | location {} | { | } | " +
		"location <operator> <path> { <snippet> } | if (<var>) { <snippet> } | access_by_lua_block { <argument> } | " +
		"location /admin { proxy_pass <server>; <directive> }",
	"operator": "~ | = | ~* | != | !~ | ^~ | -f",
	"server":   "http://web.default.svc | https://<host>:<number><path> | <url>",
	"maps": "map <var> $user { <entries> } | geo $user { <ranges> } | geo <var> <var> { <ranges> } | <maps>\n<maps> | " +
		"map <argument> <var> { <entries> } | upstream web { server <host>; } | <snippet>",
	"entries": "default <argument>; | <entries> <entries> | ~<regex> <argument>; | ~*<regex> <var>; | hostnames; | " +
		"<host> <argument>; | <argument>; | ",
	"ranges": "default <word>; | <ranges> <ranges> | <range> <argument>; | ranges; | delete <cidr>; | ",
	"directive": "return <number>; | return <number> <argument>; | return <url>; | add_header <word> <argument>; | " +
		"add_header <word> <argument> always; | more_set_headers \"<word>: <text>\"; | more_clear_headers <argument>; | " +
		"proxy_set_header <word> <argument>; | proxy_set_header Host <argument>; | auth_request_set <var> <argument>; | " +
		"auth_request_set $user $upstream_http_x_user; | deny all; | allow <cidr>; | expires <number>; | " +
		"rewrite <regex> <target>; | return; | ; | \"\" <argument>; | rewrite <regex> <target> <flag>; | break; | " +
		"set $user <argument>; | set <var> <argument>; | proxy_pass <server>; | sub_filter <argument> <argument>; | " +
		"sub_filter_once <bool>; | error_page <number> =<number> <url>; | proxy_read_timeout <duration>; | " +
		"more_set_headers -s <number> -t <word> <argument>; | more_set_input_headers \"<word>: <text>\"; | " +
		"client_max_body_size <size>; | expires <duration>; | satisfy any; | <bare>; | <bare> <argument>;",
	"flag": "last | break | redirect | permanent | <word>",
	"bare": "allow | set | rewrite | proxy_pass | proxy_redirect | proxy_ssl_name | proxy_hide_header | error_page | " +
		"sub_filter | sub_filter_types | default_type | expires | add_header | if | location | map | geo",
	"argument": "<text> | \"<text>\" | '<text>' | \"\" | \"a\\\"b\" | <url> | <argument> <argument>",

	"blocked": "~*<regex> | ~<regex> | <argument> | \"~<regex>\" | <blocked>,<blocked>",

	"ciphers":   "AES128 | HIGH | ECDHE-RSA-AES128-GCM-SHA256 | <ciphers>:<ciphers> | !<ciphers> | <ciphers>+<ciphers> | <word>",
	"protocols": "TLSv1.3 | TLSv1.2 | TLSv1 | <protocols> <protocols> | <word>",
	"stream":    "default/web:80 | <name>:<number> | <name>:<word> | <stream>:PROXY | <stream>:",

	"value": "<word> | <bool> | <number> | <size> | <cidrs> | <hosts> | <words> | <name> | <target> | <regex> | " +
		"<snippet> | basic | auth-map | any | cookie | GRPC | HTTPS | GET | Lax",

	"users": "<user> | <user>\n<users> | <user>\r\n<users> | \n<users> | #<user>\n<users>",
	"user":  "bob:<hash> | <word>:<hash> | bob:<hash>:<word> | bob | : | bob:",
	"hash": "{SHA}<base64> | {SSHA}<base64> | {PLAIN}<word> | $apr1$<salt>$<digest> | $1$<salt>$<digest> | " +
		"$2y$<cost>$<bcrypt> | $2a$<cost>$<salt> | $5$<rounds><salt>$<digest> | $6$<rounds><salt>$<digest> | " +
		"abJnggxhB/yWI | <salt> | $<word>$ | $apr1$ | $6$",
	"base64": "qUqP5cyxm6YcTAhz05Hph5gvu9M= | AAAA |  | = | <base64><base64> | <word>",
	"digest": strings.Repeat("a", 22) + " | " + strings.Repeat("a", 43) + " | " + strings.Repeat("a", 86) + " | <base64>",
	"salt":   "saltsalt | a |  | <salt><salt> | <word>",
	"cost":   "04 | 00 | 31 | 99 | -1 | 4",
	"rounds": " | rounds=1000$ | rounds=<number>$ | rounds=999999999$ | rounds=$",
	"bcrypt": "abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyz01234 | <salt>",

	"pools": "address-pools:\n<pool> | address-pools:\n<pool><pool> | <pools>peers: <yaml>\n | " +
		"address-pools: <yaml>\n | <pools>---\n<pools> | bgp-communities: &x <yaml>\n<pools> | <yaml> | # <word>\n | " +
		"<pools>peers: [<peer>, <peer>]\nbfd-profiles: [<profile>]\nbgp-communities: {a: <community>}\n",
	"peer": "{my-asn: 1, peer-asn: 2, peer-address: 192.0.2.9, <peerkey>} | {<peerkey>, <peerkey>} | &x <peer> | " +
		"{<<: *x, <peerkey>} | <yaml>",
	"peerkey": "bfd-profile: a | peer-port: <number> | hold-time: <duration> | keepalive-time: <duration> | " +
		"source-address: \"<ip>\" | router-id: \"<ip>\" | password: <yaml> | ebgp-multihop: <bool> | " +
		"node-selectors: [{match-labels: {a: <word>}}] | node-selectors: <yaml>",
	"profile": "{name: a} | {name: <word>, receive-interval: <number>, minimum-ttl: <number>, echo-mode: <bool>} | " +
		"<yaml>",
	"duration":  "90s | 0s | 1ms | -3s | <number>s | 2562047h | <number> | ",
	"community": "1:2 | a | large:1:2:3 | <number>:<number> | large:<number>:<number>:<number> | large: | : | <word>",
	"pool": "- name: <word>\n  protocol: layer2\n  addresses:\n  - <range>\n | <pool>  - \"<range>\"\n | " +
		"<pool>  auto-assign: <bool>\n | <pool>  avoid-buggy-ips: <bool>\n | <pool>  bgp-advertisements: <yaml>\n | " +
		"- {name: <word>, protocol: bgp, addresses: [192.0.2.0/24], bgp-advertisements: [{localpref: <number>}, " +
		"{aggregation-length: <bits>, communities: [\"<community>\"]}]}\n | " +
		"- &x {name: <yaml>, protocol: bgp, addresses: <yaml>}\n | - *x\n | - <<: *x\n",
	"yaml": "[] | <word> | \"<range>\" | [<yaml>, <yaml>] | {<word>: <yaml>} | &x <yaml> | *x | &x [*x] | ~ | " +
		"!!binary <word> | !!null <yaml> | {? <yaml>}",
}

var symbol = regexp.MustCompile(`<[a-z0-9]+>`)

// choices are the bytes of a fuzzer. When they are used up, every choice is the first one.
type choices []byte

// below returns a number from 0 to n-1.
func (c *choices) below(n int) int {
	if len(*c) == 0 {
		return 0
	}
	first := int((*c)[0])
	*c = (*c)[1:]
	return first % n
}

func pick[T any](c *choices, all ...T) T { return all[c.below(len(all))] }

// some returns up to most values.
func some[T any](c *choices, most int, one func() T) (all []T) {
	for range c.below(most + 1) {
		all = append(all, one())
	}
	return all
}

func (c *choices) expand(name string, depth int) string {
	if grammar[name] == "" {
		panic("the grammar has no symbol " + name)
	}
	alternatives := strings.Split(grammar[name], " | ")
	if depth > 6 {
		alternatives = alternatives[:1]
	}
	return symbol.ReplaceAllStringFunc(pick(c, alternatives...), func(s string) string {
		return c.expand(strings.Trim(s, "<>"), depth+1)
	})
}

// text returns a text of the grammar. One of eight is damaged.
func (c *choices) text(name string) string { return string(c.damaged([]byte(c.expand(name, 0)))) }

func (c *choices) texts(most int, name string) []string {
	return some(c, most, func() string { return c.text(name) })
}

func (c *choices) damaged(b []byte) []byte {
	if c.below(8) != 7 || len(b) == 0 {
		return b
	}
	b, at := slices.Clone(b), (c.below(256)<<8|c.below(256))%len(b)
	switch c.below(6) {
	case 0:
		return b[:at]
	case 1:
		return slices.Delete(b, at, at+1)
	case 2:
		return slices.Insert(b, at, pick(c, []byte("\n\t {}\"'\\$;:#,/")...))
	case 3:
		b[at] = byte(c.below(256))
		return b
	case 4:
		return append([]byte("\ufeff"), b...)
	}
	return []byte(strings.ReplaceAll(string(b), "\n", "\r\n"))
}

// fuzz calls test with choices. Plain `go test` runs the same 150 each time.
func fuzz(f *testing.F, test func(*testing.T, *choices)) {
	random := rand.NewChaCha8([32]byte{})
	for range 150 {
		b := make([]byte, 1024)
		_, _ = random.Read(b) // never fails
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) { test(t, (*choices)(&b)) })
}
