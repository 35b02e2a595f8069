package podconfig

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"minato/internal/gather/facts"
)

// scope is where a host looks for its port: among the variables of a container, or in one block of a text.
type scope struct {
	stem  string
	block int
}

type portSetting struct {
	number uint16 // 0 if it is not known
	at     facts.Setting
}

// scanner finds the addresses in one value, line by line.
type scanner struct {
	Value
	calls []facts.Call
	open  map[int]scope // the calls that a port setting may complete, by their index
	ports map[scope]portSetting
	// program says that the value is source code, in which a plain word is a variable.
	program bool

	start   int    // the offset of the line
	wrapped bool   // a backslash continues the last word of the line, which may be a password
	key     string // the last word that may name the next ones
	heading string // of the list that the line is an item of
	blocks  []block
	defined map[string]bool // the upstreams of nginx, which only look like hosts
}

// block is a run of lines with the same indentation.
type block struct {
	indent, number int
	key            string // of its last line
}

const hostPattern = `(\[[0-9a-fA-F:]+\]|[a-zA-Z0-9\x00][\w\x00.-]*)`

var (
	scheme   = regexp.MustCompile(`(?i)(?:[a-z][a-z0-9]*[+:])*[a-z][a-z0-9]*://`)
	hostPort = regexp.MustCompile(`^` + hostPattern + `(?::([\w\x00]*))?(?:$|[/?#;,"'` + "`" + `)\]}<\\|&])`)
	word     = regexp.MustCompile(`\[[0-9a-fA-F:]+\]:\d+|[^\s"'` + "`" + `()\[\]{}<>,;=|&]+`)
	program  = regexp.MustCompile(`\.(py|rb|pl|php|lua|go|java|groovy|ts|mjs|cjs)$`)
	assigns  = regexp.MustCompile(`^["']?\s*[:=]\s*["'\[]*$`)
)

// scan returns the calls of a value. variables has the port settings among the pod's variables.
func scan(v Value, variables map[scope]portSetting) []facts.Call {
	s := scanner{
		Value:   v,
		open:    map[int]scope{},
		ports:   map[scope]portSetting{},
		defined: map[string]bool{},
		program: v.Kind == KindFile && program.MatchString(v.Name),
	}
	if r := roleOf(v.Name); v.Kind != KindCommand && (r == secret || (r == unrelated && v.Kind == KindEnv)) {
		return nil
	}

	for line := range strings.Lines(v.Text) {
		s.line(line)
		s.start += len(line)
	}

	for i, at := range s.open {
		c := &s.calls[i]
		port, found := s.ports[at]
		for shared := at.stem; v.Kind == KindEnv && !found && len(shared) > 1; shared = shared[1:] {
			port, found = variables[scope{shared, v.ContainerIndex}] // API_PORT may belong to SHOP_API_URL
		}
		if found {
			c.Port = port.number
			c.PortSetting = port.at
		}
		c.Guessed = c.Guessed || (v.Kind == KindFile && c.Port == 0 && !isClusterName(c.Host)) // such as a label of a metric
	}

	return slices.DeleteFunc(s.calls, func(c facts.Call) bool {
		return s.defined[c.Host] && c.PortSetting == facts.Setting{}
	})
}

func (s *scanner) line(line string) {
	text := strings.TrimLeft(line, " \t")
	if strings.TrimSpace(text) == "" || text[0] == '#' || text[0] == ';' || strings.HasPrefix(text, "//") {
		return
	}
	if s.Kind == KindFile {
		s.enter(line)
	}

	line, open := s.withoutComment(line)
	if open {
		return
	}

	line = normalize(line)
	s.key = s.heading
	if s.Kind == KindEnv {
		s.key = s.Name
	}

	assigned := s.key != ""
	from := 0
	urls := schemesIn(line)
	for i, at := range urls {
		end := len(line)
		if i+1 < len(urls) {
			end = urls[i+1][0]
		}
		s.words(line[:at[0]], from, assigned)
		from = at[1] + s.url(line[at[0]:at[1]-len("://")], line[at[1]:end], at[0])
		assigned = false
	}
	s.words(line, from, assigned)
}

// schemesIn returns the places of the schemes of URLs, without those that may be a part of the password before them.
func schemesIn(line string) (all [][]int) {
	if !strings.Contains(line, "://") {
		return nil
	}
	for _, at := range scheme.FindAllStringIndex(line, -1) {
		rest := line[at[1]:]
		if len(all) == 0 || strings.ContainsAny(line[all[len(all)-1][1]:at[0]], " \t") ||
			!strings.Contains(rest[:indexOrEnd(rest, " \t")], "@") {
			all = append(all, at)
		}
	}
	return all
}

// enter finds the block of a line, in which hosts and ports belong together, and the key above it.
func (s *scanner) enter(line string) {
	text := strings.TrimLeft(line, " \t-")
	indent := len(line) - len(text)
	item := strings.Contains(line[:len(line)-len(text)], "-")
	for n := len(s.blocks); n > 0 && (s.blocks[n-1].indent > indent ||
		(s.blocks[n-1].indent == indent && (item || strings.HasPrefix(text, "[")))); n-- {
		if strings.TrimSpace(text) == "" { // only dashes
			return
		}
		s.blocks = s.blocks[:n-1]
	}

	if n := len(s.blocks); n == 0 || s.blocks[n-1].indent < indent {
		s.blocks = append(s.blocks, block{indent: indent, number: s.start})
	}

	n := len(s.blocks)
	s.blocks[n-1].key = word.FindString(text)
	s.heading = ""
	if n > 1 {
		s.heading = s.blocks[n-2].key
	} else if !strings.Contains(strings.TrimSpace(s.Text), "\n") { // a file for each setting
		s.heading = s.Name
	}
}

// url reads what follows a scheme, and returns the length of the URL. An @ that is not in the authority may end a
// password with a slash or a space, so nothing before it counts.
func (s *scanner) url(written, rest string, offset int) (length int) {
	length = indexOrEnd(rest, " \t\n\"'`")
	authority := rest[:indexOrEnd(rest[:length], "/?#")]
	if i := strings.LastIndexByte(rest, '@'); i >= len(authority) || (i >= 0 && option.MatchString(rest[:i])) {
		return i + indexOrEnd(rest[i:], " \t\n")
	}

	c := facts.Call{Scheme: strings.ToLower(strings.TrimPrefix(written, "jdbc:"))}
	c.Scheme, _, _ = strings.Cut(c.Scheme[strings.LastIndexByte(c.Scheme, ':')+1:], "+") // as in postgresql+psycopg
	hosts := authority[strings.LastIndexByte(authority, '@')+1:]
	if c.Scheme == "dns" && authority == "" { // a target of gRPC
		c.Scheme = ""
		hosts = strings.TrimPrefix(rest[:length], "/")
	}

	for one := range strings.SplitSeq(hosts[:indexOrEnd(hosts, ";&")], ",") {
		m := hostPort.FindStringSubmatch(one)
		if m == nil || strings.HasSuffix(written, "+srv") {
			break
		}

		c.Host, c.Port, c.Guessed = m[1], number(m[2]), s.Kind != KindEnv && s.role() < address
		usual := facts.DefaultPort(c.Scheme)
		if strings.HasPrefix(one[len(m[1]):], ":") {
			if c.Port != 0 || strings.Contains(m[2], unknown) {
				s.add(c, offset, false)
			}
		} else {
			c.Port = usual
			if usual != 0 {
				s.add(c, offset, true)
			}
		}
	}
	return length
}

// role is that of the current key. The key above a line can make all of its values credentials.
func (s *scanner) role() role {
	r := roleOf(s.key)
	if above := roleOf(s.heading); above == unrelated || (above == secret && r == anything) {
		return above
	}
	return r
}

// words reads a line from an offset on. assigned says that its first word is the value of the current key.
func (s *scanner) words(line string, from int, assigned bool) {
	if i := strings.LastIndexByte(line[from:], '@'); i >= 0 {
		from = s.skipCredentials(line, from, from+i, assigned)
		assigned = false
	}

	all := word.FindAllStringIndex(line[from:], -1)
	for i, at := range all {
		start, end := from+at[0], from+at[1]
		text := line[start:end]
		next := len(line)
		if i+1 < len(all) {
			next = from + all[i+1][0]
		}

		names := strings.HasSuffix(text, ":") || text[0] == '-' || strings.Contains(line[end:next], "=") ||
			assigns.MatchString(line[end:next])
		switch {
		case text == ":" || (text == "-" && s.Kind == KindFile):
			assigned = s.key != ""
		case !names && s.value(text, start, assigned && (len(all) == i+1 || !s.keyIsOutside() ||
			strings.Contains(line[end:next], ","))):
			assigned = assigned && !strings.Contains(line[end:next], ";")
		case s.role() == secret && (assigned || !names): // a list of credentials has no further keys
			assigned = false
			if s.Kind == KindCommand && text[0] == '-' {
				s.key = text
				assigned = true
			}
		default:
			s.follow(text, line[end:], start)
			s.key = strings.TrimSuffix(text, ":")
			assigned = names || (s.Kind == KindFile && len(all) == 2 && strings.EqualFold(text, "host")) // as in Fluent Bit
		}
	}
}

// keyIsOutside reports whether the current key is not in the line, which may then be a sentence or a directive.
func (s *scanner) keyIsOutside() bool {
	return (s.Kind == KindEnv && s.key == s.Name) || (s.Kind == KindFile && s.key == s.heading)
}

// value reads a word that is no key, and reports whether it is a host or a port. assigned says that it is the whole
// value of its key, and not a word of a sentence.
func (s *scanner) value(text string, offset int, assigned bool) bool {
	if shared, isPort := stem(s.key); isPort && (number(text) != 0 || text == unknown) {
		s.ports[scope{shared, s.block()}] = portSetting{number(text), s.at(offset)}
		return true
	}

	m := hostPort.FindStringSubmatch(text)
	if m == nil {
		return false
	}
	if s.program && !isClusterName(m[1]) {
		return false
	}

	r := s.role()
	hasPort := strings.HasPrefix(text[len(m[1]):], ":")
	c := facts.Call{Host: m[1], Port: number(m[2]), Guessed: r < address && !isClusterName(m[1])}
	switch {
	case hasPort && c.Port == 0 && m[2] != unknown, c.Guessed && c.Port < 20: // redis:7 is an image
		return false
	case !hasPort && r >= address && assigned:
		c.Guessed = r != host && !isClusterName(c.Host)
	case !hasPort && !isClusterName(c.Host):
		return false
	}

	s.add(c, offset, !hasPort)
	return true
}

// isClusterName reports whether a host has the form that only the names of Services have.
func isClusterName(host string) bool { return strings.Contains(host+".", ".svc.") }

func (s *scanner) block() int {
	if len(s.blocks) == 0 {
		return s.start
	}
	return s.blocks[len(s.blocks)-1].number
}

var notHosts = setOf("localhost true false yes no on off none null auto any all default host")

// add keeps a call, unless it is to the pod itself. open says that the text has no port.
func (s *scanner) add(c facts.Call, offset int, open bool) {
	c.Host = strings.ToLower(strings.Trim(c.Host, "[]"))
	a, notAddr := netip.ParseAddr(c.Host)
	if r := s.role(); r == secret || r == unrelated || strings.Contains(c.Host, unknown) ||
		notHosts[strings.TrimSuffix(c.Host, ".")] ||
		(notAddr == nil && !a.IsGlobalUnicast()) || (notAddr != nil && !strings.ContainsFunc(c.Host, unicode.IsLetter)) {
		return
	}

	c.HostSetting = s.at(offset)
	if open {
		shared, _ := stem(s.key)
		s.open[len(s.calls)] = scope{shared, s.block()}
	} else {
		c.PortSetting = c.HostSetting
	}
	s.calls = append(s.calls, c)
}

// at returns the place of an offset in the current line.
func (s *scanner) at(offset int) facts.Setting {
	at := s.Setting
	first := 0
	for start, field := range s.WordFields {
		if start <= s.start+offset && start >= first {
			first = start
			at.Field = field
		}
	}
	at.Line = strings.Count(s.Text[first:s.start+offset], "\n")
	return at
}

func number(port string) uint16 {
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}

func indexOrEnd(text, chars string) int {
	if i := strings.IndexAny(text, chars); i >= 0 {
		return i
	}
	return len(text)
}
