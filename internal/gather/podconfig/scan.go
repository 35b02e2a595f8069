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

// portScope is where a host looks for its port: among the variables of a container, or in one block of a text.
type portScope struct {
	stem  string
	block int
}

type portSetting struct {
	number  uint16 // 0 if it is not known
	setting facts.Setting
}

// scanner finds the addresses in one value, line by line.
type scanner struct {
	Value
	calls            []facts.Call
	callsWithoutPort map[int]portScope // the calls that a port setting may complete, by their index
	ports            map[portScope]portSetting
	// isSourceCode says that the value is source code, in which a plain word is a variable.
	isSourceCode bool

	lineOffset     int    // the offset of the line
	wordContinues  bool   // a backslash continues the last word of the line, which may be a password
	key            string // the last word that may name the next ones
	parentKey      string // of the list that the line is an item of
	blocks         []block
	nginxUpstreams map[string]bool // the upstreams of nginx, which only look like hosts
}

// block is a run of lines with the same indentation.
type block struct {
	indent, id int
	lastKey    string // of its last line
}

const hostPattern = `(\[[0-9a-fA-F:]+\]|[a-zA-Z0-9\x00][\w\x00.-]*)`

var (
	schemeRE     = regexp.MustCompile(`(?i)(?:[a-z][a-z0-9]*[+:])*[a-z][a-z0-9]*://`)
	hostPortRE   = regexp.MustCompile(`^` + hostPattern + `(?::([\w\x00]*))?(?:$|[/?#;,"'` + "`" + `)\]}<\\|&])`)
	wordRE       = regexp.MustCompile(`\[[0-9a-fA-F:]+\]:\d+|[^\s"'` + "`" + `()\[\]{}<>,;=|&]+`)
	sourceFileRE = regexp.MustCompile(`\.(py|rb|pl|php|lua|go|java|groovy|ts|mjs|cjs)$`)
	assignmentRE = regexp.MustCompile(`^["']?\s*[:=]\s*["'\[]*$`)
)

// scanValue returns the calls of a value. variables has the port settings among the pod's variables.
func scanValue(v Value, variables map[portScope]portSetting) []facts.Call {
	s := scanner{
		Value:            v,
		callsWithoutPort: map[int]portScope{},
		ports:            map[portScope]portSetting{},
		nginxUpstreams:   map[string]bool{},
		isSourceCode:     v.Kind == KindFile && sourceFileRE.MatchString(v.Name),
	}
	if r := classifyKey(v.Name); v.Kind != KindCommand && (r == roleSecret || (r == roleUnrelated && v.Kind == KindEnv)) {
		return nil
	}

	for line := range strings.Lines(v.Text) {
		s.scanLine(line)
		s.lineOffset += len(line)
	}

	for i, at := range s.callsWithoutPort {
		c := &s.calls[i]
		port, found := s.ports[at]
		for shared := at.stem; v.Kind == KindEnv && !found && len(shared) > 1; shared = shared[1:] {
			port, found = variables[portScope{shared, v.ContainerIndex}] // API_PORT may belong to SHOP_API_URL
		}
		if found {
			c.Port = port.number
			c.PortSetting = port.setting
		}
		c.Guessed = c.Guessed || (v.Kind == KindFile && c.Port == 0 && !isClusterName(c.Host)) // such as a label of a metric
	}

	return slices.DeleteFunc(s.calls, func(c facts.Call) bool {
		return s.nginxUpstreams[c.Host] && c.PortSetting == facts.Setting{}
	})
}

func (s *scanner) scanLine(line string) {
	text := strings.TrimLeft(line, " \t")
	if strings.TrimSpace(text) == "" || text[0] == '#' || text[0] == ';' || strings.HasPrefix(text, "//") {
		return
	}
	if s.Kind == KindFile {
		s.trackBlock(line)
	}

	line, open := s.stripComment(line)
	if open {
		return
	}

	line = normalizeLine(line)
	s.key = s.parentKey
	if s.Kind == KindEnv {
		s.key = s.Name
	}

	assigned := s.key != ""
	from := 0
	urls := findSchemes(line)
	for i, at := range urls {
		end := len(line)
		if i+1 < len(urls) {
			end = urls[i+1][0]
		}
		s.scanWords(line[:at[0]], from, assigned)
		from = at[1] + s.scanURL(line[at[0]:at[1]-len("://")], line[at[1]:end], at[0])
		assigned = false
	}
	s.scanWords(line, from, assigned)
}

// findSchemes returns the places of the schemes of URLs, without those that may be a part of the password before them.
func findSchemes(line string) (all [][]int) {
	if !strings.Contains(line, "://") {
		return nil
	}
	for _, at := range schemeRE.FindAllStringIndex(line, -1) {
		rest := line[at[1]:]
		if len(all) == 0 || strings.ContainsAny(line[all[len(all)-1][1]:at[0]], " \t") ||
			!strings.Contains(rest[:indexOrEnd(rest, " \t")], "@") {
			all = append(all, at)
		}
	}
	return all
}

// trackBlock finds the block of a line, in which hosts and ports belong together, and the key above it.
func (s *scanner) trackBlock(line string) {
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
		s.blocks = append(s.blocks, block{indent: indent, id: s.lineOffset})
	}

	n := len(s.blocks)
	s.blocks[n-1].lastKey = wordRE.FindString(text)
	s.parentKey = ""
	if n > 1 {
		s.parentKey = s.blocks[n-2].lastKey
	} else if !strings.Contains(strings.TrimSpace(s.Text), "\n") { // a file for each setting
		s.parentKey = s.Name
	}
}

// scanURL reads what follows a scheme, and returns the length of the URL. An @ that is not in the authority may end a
// password with a slash or a space, so nothing before it counts.
func (s *scanner) scanURL(written, rest string, offset int) (length int) {
	length = indexOrEnd(rest, " \t\n\"'`")
	authority := rest[:indexOrEnd(rest[:length], "/?#")]
	if i := strings.LastIndexByte(rest, '@'); i >= len(authority) || (i >= 0 && urlOptionRE.MatchString(rest[:i])) {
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
		m := hostPortRE.FindStringSubmatch(one)
		if m == nil || strings.HasSuffix(written, "+srv") {
			break
		}

		c.Host, c.Port, c.Guessed = m[1], parsePort(m[2]), s.Kind != KindEnv && s.currentRole() < roleAddress
		usual := facts.DefaultPort(c.Scheme)
		if strings.HasPrefix(one[len(m[1]):], ":") {
			if c.Port != 0 || strings.Contains(m[2], unresolvedVariable) {
				s.recordCall(c, offset, false)
			}
		} else {
			c.Port = usual
			if usual != 0 {
				s.recordCall(c, offset, true)
			}
		}
	}
	return length
}

// currentRole is that of the current key. The key above a line can make all of its values credentials.
func (s *scanner) currentRole() keyRole {
	r := classifyKey(s.key)
	if above := classifyKey(s.parentKey); above == roleUnrelated || (above == roleSecret && r == roleNone) {
		return above
	}
	return r
}

// scanWords reads a line from an offset on. assigned says that its first word is the value of the current key.
func (s *scanner) scanWords(line string, from int, assigned bool) {
	if i := strings.LastIndexByte(line[from:], '@'); i >= 0 {
		from = s.skipCredentials(line, from, from+i, assigned)
		assigned = false
	}

	all := wordRE.FindAllStringIndex(line[from:], -1)
	for i, at := range all {
		start, end := from+at[0], from+at[1]
		text := line[start:end]
		next := len(line)
		if i+1 < len(all) {
			next = from + all[i+1][0]
		}

		names := strings.HasSuffix(text, ":") || text[0] == '-' || strings.Contains(line[end:next], "=") ||
			assignmentRE.MatchString(line[end:next])
		switch {
		case text == ":" || (text == "-" && s.Kind == KindFile):
			assigned = s.key != ""
		case !names && s.scanValueWord(text, start, assigned && (len(all) == i+1 || !s.isKeyInherited() ||
			strings.Contains(line[end:next], ","))):
			assigned = assigned && !strings.Contains(line[end:next], ";")
		case s.currentRole() == roleSecret && (assigned || !names): // a list of credentials has no further keys
			assigned = false
			if s.Kind == KindCommand && text[0] == '-' {
				s.key = text
				assigned = true
			}
		default:
			s.scanCommandArgs(text, line[end:], start)
			s.key = strings.TrimSuffix(text, ":")
			assigned = names || (s.Kind == KindFile && len(all) == 2 && strings.EqualFold(text, "host")) // as in Fluent Bit
		}
	}
}

// isKeyInherited reports whether the current key is not in the line, which may then be a sentence or a directive.
func (s *scanner) isKeyInherited() bool {
	return (s.Kind == KindEnv && s.key == s.Name) || (s.Kind == KindFile && s.key == s.parentKey)
}

// scanValueWord reads a word that is no key, and reports whether it is a host or a port. assigned says that it is the whole
// value of its key, and not a word of a sentence.
func (s *scanner) scanValueWord(text string, offset int, assigned bool) bool {
	if shared, isPort := keyStem(s.key); isPort && (parsePort(text) != 0 || text == unresolvedVariable) {
		s.ports[portScope{shared, s.blockID()}] = portSetting{parsePort(text), s.settingAt(offset)}
		return true
	}

	m := hostPortRE.FindStringSubmatch(text)
	if m == nil {
		return false
	}
	if s.isSourceCode && !isClusterName(m[1]) {
		return false
	}

	r := s.currentRole()
	hasPort := strings.HasPrefix(text[len(m[1]):], ":")
	c := facts.Call{Host: m[1], Port: parsePort(m[2]), Guessed: r < roleAddress && !isClusterName(m[1])}
	switch {
	case hasPort && c.Port == 0 && m[2] != unresolvedVariable, c.Guessed && c.Port < 20: // redis:7 is an image
		return false
	case !hasPort && r >= roleAddress && assigned:
		c.Guessed = r != roleHost && !isClusterName(c.Host)
	case !hasPort && !isClusterName(c.Host):
		return false
	}

	s.recordCall(c, offset, !hasPort)
	return true
}

// isClusterName reports whether a host has the form that only the names of Services have.
func isClusterName(host string) bool { return strings.Contains(host+".", ".svc.") }

func (s *scanner) blockID() int {
	if len(s.blocks) == 0 {
		return s.lineOffset
	}
	return s.blocks[len(s.blocks)-1].id
}

var notHosts = wordSet("localhost true false yes no on off none null auto any all default host")

// recordCall keeps a call, unless it is to the pod itself. open says that the text has no port.
func (s *scanner) recordCall(c facts.Call, offset int, open bool) {
	c.Host = strings.ToLower(strings.Trim(c.Host, "[]"))
	a, notAddr := netip.ParseAddr(c.Host)
	if r := s.currentRole(); r == roleSecret || r == roleUnrelated || strings.Contains(c.Host, unresolvedVariable) ||
		notHosts[strings.TrimSuffix(c.Host, ".")] ||
		(notAddr == nil && !a.IsGlobalUnicast()) || (notAddr != nil && !strings.ContainsFunc(c.Host, unicode.IsLetter)) {
		return
	}

	c.HostSetting = s.settingAt(offset)
	if open {
		shared, _ := keyStem(s.key)
		s.callsWithoutPort[len(s.calls)] = portScope{shared, s.blockID()}
	} else {
		c.PortSetting = c.HostSetting
	}
	s.calls = append(s.calls, c)
}

// settingAt returns the place of an offset in the current line.
func (s *scanner) settingAt(offset int) facts.Setting {
	at := s.Setting
	first := 0
	for start, field := range s.WordFields {
		if start <= s.lineOffset+offset && start >= first {
			first = start
			at.Field = field
		}
	}
	at.Line = strings.Count(s.Text[first:s.lineOffset+offset], "\n")
	return at
}

func parsePort(port string) uint16 {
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
