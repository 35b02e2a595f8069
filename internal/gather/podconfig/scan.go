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

// hostPortPairKey pairs a host setting with its port setting. Both have the same key stem, and are in the same block of a
// file or among the environment variables of the same container.
type hostPortPairKey struct {
	keyPrefix string // see splitHostPortKey
	blockID   int    // the ID of the block, or the index of the container
}

// portSource says whether a separate setting, such as DB_PORT, may still supply the port of a call.
type portSource bool

const (
	portFromAddress         portSource = false
	portFromSeparateSetting portSource = true
)

type portSetting struct {
	number  uint16 // 0 if it is not known
	setting facts.Setting
}

// scanner finds the addresses in one value, line by line.
type scanner struct {
	Value
	calls               []facts.Call
	pairKeysByCallIndex map[int]hostPortPairKey // by index in calls; a port setting may complete them
	portSettings        map[hostPortPairKey]portSetting
	// isSourceCode is true if the value is a source file. A plain word in it is a variable, not a host.
	isSourceCode bool

	lineOffset        int    // where the current line starts in Text
	inWrappedPassword bool   // a backslash continues the last word of the line, which may be a password
	key               string // the most recent word that may be the key of the following words
	parentKey         string // the key of the enclosing block, such as the name of a YAML list
	blocks            []indentBlock
	nginxUpstreams    map[string]bool // names of nginx upstream blocks, which only look like hosts
}

// indentBlock is a run of lines with the same indentation.
type indentBlock struct {
	indent  int
	id      int    // the offset of its first line
	lastKey string // the first word of its latest line
}

const hostPattern = `(\[[0-9a-fA-F:]+\]|[a-zA-Z0-9\x00][\w\x00.-]*)`

var (
	schemeRE     = regexp.MustCompile(`(?i)(?:[a-z][a-z0-9]*[+:])*[a-z][a-z0-9]*://`)
	hostPortRE   = regexp.MustCompile(`^` + hostPattern + `(?::([\w\x00]*))?(?:$|[/?#;,"'` + "`" + `)\]}<\\|&])`)
	wordRE       = regexp.MustCompile(`\[[0-9a-fA-F:]+\]:\d+|[^\s"'` + "`" + `()\[\]{}<>,;=|&]+`)
	sourceFileRE = regexp.MustCompile(`\.(py|rb|pl|php|lua|go|java|groovy|ts|mjs|cjs)$`)
	assignmentRE = regexp.MustCompile(`^["']?\s*[:=]\s*["'\[]*$`)
)

// scanValue returns the calls in a value. envPorts has the port settings among the pod's environment variables.
func scanValue(v Value, envPorts map[hostPortPairKey]portSetting) []facts.Call {
	role := classifyKey(v.Name)
	if role == roleSecret && v.Kind != KindCommand {
		return nil
	}
	if role == roleUnrelated && v.Kind == KindEnv {
		return nil
	}

	s := scanner{
		Value:               v,
		pairKeysByCallIndex: map[int]hostPortPairKey{},
		portSettings:        map[hostPortPairKey]portSetting{},
		nginxUpstreams:      map[string]bool{},
		isSourceCode:        v.Kind == KindFile && sourceFileRE.MatchString(v.Name),
	}
	for line := range strings.Lines(v.Text) {
		s.scanLine(line)
		s.lineOffset += len(line)
	}

	s.applyPortSettings(envPorts)

	// Drop the names of nginx upstream blocks. A name with an explicit port is a real host.
	return slices.DeleteFunc(s.calls, func(call facts.Call) bool {
		return s.nginxUpstreams[call.Host] && call.PortSetting == facts.Setting{}
	})
}

// applyPortSettings gives the calls without a port the port from the matching setting, if there is one.
func (s *scanner) applyPortSettings(envPorts map[hostPortPairKey]portSetting) {
	for i, scope := range s.pairKeysByCallIndex {
		call := &s.calls[i]
		if port, ok := s.findPortSetting(scope, envPorts); ok {
			call.Port = port.number
			call.PortSetting = port.setting
		}

		// In a file, a bare word may be anything, such as the label of a metric.
		if s.Kind == KindFile && call.Port == 0 && !isServiceDNSName(call.Host) {
			call.Guessed = true
		}
	}
}

// findPortSetting returns the port setting for a host. Among environment variables, a suffix of the stem matches too:
// API_PORT may belong to SHOP_API_URL.
func (s *scanner) findPortSetting(scope hostPortPairKey, envPorts map[hostPortPairKey]portSetting) (portSetting, bool) {
	port, ok := s.portSettings[scope]
	if ok || s.Kind != KindEnv {
		return port, ok
	}

	for stem := scope.keyPrefix; len(stem) > 1; stem = stem[1:] {
		if port, ok := envPorts[hostPortPairKey{keyPrefix: stem, blockID: s.ContainerIndex}]; ok {
			return port, true
		}
	}
	return portSetting{}, false
}

// scanLine records the calls in one line. It skips comments, and lines that may end in the middle of a password.
func (s *scanner) scanLine(line string) {
	text := strings.TrimLeft(line, " \t")
	if strings.TrimSpace(text) == "" || text[0] == '#' || text[0] == ';' || strings.HasPrefix(text, "//") {
		return
	}
	if s.Kind == KindFile {
		s.trackIndentation(line)
	}

	line, inPassword := s.stripComment(line)
	if inPassword {
		return
	}
	line = normalizeLine(line)

	s.key = s.parentKey
	if s.Kind == KindEnv {
		s.key = s.Name
	}

	// URLs and the plain words between them alternate.
	expectValue := s.key != ""
	from := 0
	schemes := findSchemes(line)
	for i, match := range schemes {
		schemeStart, schemeEnd := match[0], match[1]
		nextURL := len(line)
		if i+1 < len(schemes) {
			nextURL = schemes[i+1][0]
		}

		s.scanWords(line[:schemeStart], from, expectValue)

		scheme := line[schemeStart : schemeEnd-len("://")]
		from = schemeEnd + s.scanURL(scheme, line[schemeEnd:nextURL], schemeStart)
		expectValue = false
	}
	s.scanWords(line, from, expectValue)
}

// findSchemes returns the start and end of each URL scheme in a line. It skips a scheme that may be part of the
// previous URL's password.
func findSchemes(line string) (schemes [][]int) {
	if !strings.Contains(line, "://") {
		return nil
	}

	for _, match := range schemeRE.FindAllStringIndex(line, -1) {
		if len(schemes) > 0 {
			sincePrevious := line[schemes[len(schemes)-1][1]:match[0]]
			rest := line[match[1]:]
			restOfWord := rest[:indexOrEnd(rest, " \t")]
			// No space since the previous scheme, and an @ still to come: this may be inside user:password@host.
			if !strings.ContainsAny(sincePrevious, " \t") && strings.Contains(restOfWord, "@") {
				continue
			}
		}
		schemes = append(schemes, match)
	}
	return schemes
}

// trackIndentation updates the stack of blocks for a line of a file, and sets parentKey. A host and a port belong together
// only within one block.
func (s *scanner) trackIndentation(line string) {
	text := strings.TrimLeft(line, " \t-")
	indent := len(line) - len(text)

	// Close the blocks that this line has left. A list item or an INI section also closes the block at its own
	// indentation.
	startsBlock := strings.Contains(line[:indent], "-") || strings.HasPrefix(text, "[")
	for len(s.blocks) > 0 {
		top := s.blocks[len(s.blocks)-1]
		if top.indent < indent || (top.indent == indent && !startsBlock) {
			break
		}
		if strings.TrimSpace(text) == "" { // only dashes
			return
		}
		s.blocks = s.blocks[:len(s.blocks)-1]
	}

	// A line that is indented further opens a new block.
	if n := len(s.blocks); n == 0 || s.blocks[n-1].indent < indent {
		s.blocks = append(s.blocks, indentBlock{indent: indent, id: s.lineOffset})
	}

	n := len(s.blocks)
	s.blocks[n-1].lastKey = wordRE.FindString(text)
	s.parentKey = ""
	if n > 1 {
		s.parentKey = s.blocks[n-2].lastKey
	} else if !strings.Contains(strings.TrimSpace(s.Text), "\n") { // the file holds one setting, and is named after it
		s.parentKey = s.Name
	}
}

// scanURL records the hosts of a URL. rest is the text after "://", and the result is how many of its bytes belong to
// the URL.
func (s *scanner) scanURL(rawScheme, rest string, offset int) (length int) {
	length = indexOrEnd(rest, " \t\n\"'`")
	authority := rest[:indexOrEnd(rest[:length], "/?#")]

	// An @ after the authority may end a password that contains a slash or a space. An @ after an option may be part
	// of a password. In both cases, nothing before it is safe to report.
	if at := strings.LastIndexByte(rest, '@'); at >= 0 {
		if at >= len(authority) || urlOptionRE.MatchString(rest[:at]) {
			return at + indexOrEnd(rest[at:], " \t\n")
		}
	}

	scheme := baseScheme(rawScheme)
	hosts := authority[strings.LastIndexByte(authority, '@')+1:]
	if scheme == "dns" && authority == "" { // a gRPC target, as in dns:///db:50051
		scheme = ""
		hosts = strings.TrimPrefix(rest[:length], "/")
	}
	hosts = hosts[:indexOrEnd(hosts, ";&")]

	// A URL may list several hosts. With a scheme such as mongodb+srv, the name is an SRV record and not a host.
	for hostPort := range strings.SplitSeq(hosts, ",") {
		m := hostPortRE.FindStringSubmatch(hostPort)
		if m == nil || strings.HasSuffix(rawScheme, "+srv") {
			break
		}

		host, port := m[1], m[2]
		call := facts.Call{
			Scheme:  scheme,
			Host:    host,
			Port:    parsePort(port),
			Guessed: s.Kind != KindEnv && s.currentKeyRole() < roleAddress,
		}
		// Without a port, use the scheme's default, which a port setting may still override.
		if !strings.HasPrefix(hostPort[len(host):], ":") {
			call.Port = facts.DefaultPort(scheme)
			if call.Port != 0 {
				s.recordCall(call, offset, portFromSeparateSetting)
			}
		} else if call.Port != 0 || strings.Contains(port, unresolvedVariable) {
			s.recordCall(call, offset, portFromAddress)
		}
	}
	return length
}

// baseScheme returns the protocol of a compound scheme, such as "postgresql" for jdbc:postgresql or postgresql+psycopg.
func baseScheme(scheme string) string {
	scheme = strings.ToLower(strings.TrimPrefix(scheme, "jdbc:"))
	scheme = scheme[strings.LastIndexByte(scheme, ':')+1:]
	scheme, _, _ = strings.Cut(scheme, "+")
	return scheme
}

// currentKeyRole returns the role of the current key. A parent key can mark all values below it as secret or unrelated.
func (s *scanner) currentKeyRole() keyRole {
	role := classifyKey(s.key)
	parentRole := classifyKey(s.parentKey)
	if parentRole == roleUnrelated || (parentRole == roleSecret && role == roleNone) {
		return parentRole
	}
	return role
}

// scanWords records the hosts and ports among the words of line[from:]. expectValue is true if the first word is the
// value of the current key.
func (s *scanner) scanWords(line string, from int, expectValue bool) {
	if i := strings.LastIndexByte(line[from:], '@'); i >= 0 {
		from = s.skipCredentials(line, from, from+i, expectValue)
		expectValue = false
	}

	words := wordRE.FindAllStringIndex(line[from:], -1)
	for i, match := range words {
		start, end := from+match[0], from+match[1]
		word := line[start:end]
		isLast := i+1 == len(words)
		separator := line[end:]
		if !isLast {
			separator = line[end : from+words[i+1][0]]
		}

		// A lone colon, or the dash of a YAML list item, announces a value for the current key.
		if word == ":" || (word == "-" && s.Kind == KindFile) {
			expectValue = s.key != ""
			continue
		}

		isKey := looksLikeKey(word, separator)
		if !isKey {
			// A word that other words follow may be part of a sentence, unless its key is on the same line.
			isWholeValue := expectValue && (isLast || !s.isKeyInherited() || strings.Contains(separator, ","))
			if s.scanValueWord(word, start, isWholeValue) {
				// More values for the same key may follow, until a semicolon.
				expectValue = expectValue && !strings.Contains(separator, ";")
				continue
			}
		}

		// A credential must not become the key of the next word. Only the next flag of a command ends the secret.
		if s.currentKeyRole() == roleSecret && (expectValue || !isKey) {
			expectValue = s.Kind == KindCommand && word[0] == '-'
			if expectValue {
				s.key = word
			}
			continue
		}

		// The word is no address, so it may be a command such as psql, or the key of the next word.
		s.scanCommandArgs(word, line[end:], start)
		s.key = strings.TrimSuffix(word, ":")
		isFluentBitHost := s.Kind == KindFile && len(words) == 2 && strings.EqualFold(word, "host") // "Host db"
		expectValue = isKey || isFluentBitHost
	}
}

// looksLikeKey reports whether a word is a flag, or is followed by a separator that assigns a value to it.
func looksLikeKey(word, separator string) bool {
	if strings.HasSuffix(word, ":") || word[0] == '-' {
		return true
	}
	return strings.Contains(separator, "=") || assignmentRE.MatchString(separator)
}

// isKeyInherited reports whether the current key comes from the variable's name or the parent block, and not from the
// line itself. Such a line may be a sentence or a directive.
func (s *scanner) isKeyInherited() bool {
	return (s.Kind == KindEnv && s.key == s.Name) || (s.Kind == KindFile && s.key == s.parentKey)
}

// scanValueWord records a word if it is a host or a port, and reports whether it is one. isWholeValue is true if the
// word is the entire value of its key, and not part of a sentence.
func (s *scanner) scanValueWord(word string, offset int, isWholeValue bool) bool {
	// Under a key such as DB_PORT, remember the port for the host setting with the same stem.
	stem, isPortKey := splitHostPortKey(s.key)
	if isPortKey && (parsePort(word) != 0 || word == unresolvedVariable) {
		scope := hostPortPairKey{keyPrefix: stem, blockID: s.currentBlockID()}
		s.portSettings[scope] = portSetting{number: parsePort(word), setting: s.settingAt(offset)}
		return true
	}

	m := hostPortRE.FindStringSubmatch(word)
	if m == nil {
		return false
	}
	host, port := m[1], m[2]
	inCluster := isServiceDNSName(host)
	if s.isSourceCode && !inCluster {
		return false
	}

	role := s.currentKeyRole()
	hasPort := strings.HasPrefix(word[len(host):], ":")
	// The call is only a guess unless the key names an address or a host, or the host is a Service's DNS name.
	call := facts.Call{Host: host, Port: parsePort(port), Guessed: role < roleAddress && !inCluster}
	switch {
	case hasPort && call.Port == 0 && port != unresolvedVariable: // the text after the colon is no port
		return false
	case call.Guessed && call.Port < 20: // redis:7 is an image
		return false
	case hasPort:
		s.recordCall(call, offset, portFromAddress)
		return true
	case role >= roleAddress && isWholeValue: // a name without a port, under a key such as DB_HOST or DB_ADDR
		call.Guessed = role != roleHost && !inCluster
	case !inCluster: // any other bare word counts only if it is a Service's DNS name
		return false
	}

	s.recordCall(call, offset, portFromSeparateSetting)
	return true
}

// isServiceDNSName reports whether host is the DNS name of a Service, such as db.shop.svc.
func isServiceDNSName(host string) bool { return strings.Contains(host+".", ".svc.") }

// currentBlockID identifies the current block. Outside of files, each line is its own block.
func (s *scanner) currentBlockID() int {
	if len(s.blocks) == 0 {
		return s.lineOffset
	}
	return s.blocks[len(s.blocks)-1].id
}

var nonHostWords = wordSet("localhost true false yes no on off none null auto any all default host")

// recordCall adds a call to the result. It skips credentials, and hosts that cannot be another workload.
func (s *scanner) recordCall(call facts.Call, offset int, source portSource) {
	role := s.currentKeyRole()
	if role == roleSecret || role == roleUnrelated {
		return
	}

	call.Host = strings.ToLower(strings.Trim(call.Host, "[]"))
	if !isRemoteHost(call.Host) {
		return
	}

	call.HostSetting = s.settingAt(offset)
	// Either leave the port for applyPortSettings to fill in, or record that it is written next to the host.
	if source == portFromSeparateSetting {
		stem, _ := splitHostPortKey(s.key)
		s.pairKeysByCallIndex[len(s.calls)] = hostPortPairKey{keyPrefix: stem, blockID: s.currentBlockID()}
	} else {
		call.PortSetting = call.HostSetting
	}
	s.calls = append(s.calls, call)
}

// isRemoteHost reports whether host can name something other than the pod itself.
func isRemoteHost(host string) bool {
	if strings.Contains(host, unresolvedVariable) || nonHostWords[strings.TrimSuffix(host, ".")] {
		return false
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.IsGlobalUnicast()
	}
	return strings.ContainsFunc(host, unicode.IsLetter) // a number is no host name
}

// settingAt returns the field and line of the pod's configuration that hold an offset of the current line.
func (s *scanner) settingAt(offset int) facts.Setting {
	offset += s.lineOffset

	// Each word of a command is in a field of its own. Find the last word that starts at or before the offset.
	setting := s.Setting
	fieldStart := 0
	for start, field := range s.WordFields {
		if start <= offset && start >= fieldStart {
			fieldStart = start
			setting.Field = field
		}
	}

	setting.Line = strings.Count(s.Text[fieldStart:offset], "\n")
	return setting
}

// parsePort returns a port number, or 0 if the text is not one.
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
