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

// hostPortPairKey links a host setting to its port setting, such as DB_HOST to DB_PORT. Two settings belong together if
// their names have the same prefix and they are in the same block of a file, or in the same container's environment.
type hostPortPairKey struct {
	keyPrefix string // "db" for DB_HOST and DB_PORT
	blockID   int    // an indentBlock's id or, for environment variables, the container's index
}

// portSource says where the port of a call comes from: the address itself, as in db:5432, or possibly a separate
// setting such as DB_PORT.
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
	pairKeysByCallIndex map[int]hostPortPairKey // for calls whose port may be in a separate setting
	portSettings        map[hostPortPairKey]portSetting
	// isSourceCode is true if the value is a source file. A plain word in it is a variable, not a host.
	isSourceCode bool

	lineOffset        int    // where the current line starts in Text
	inWrappedPassword bool   // a backslash wraps a possible password onto the next line
	key               string // the most recent word that may be the key of the following words
	parentKey         string // the key of the enclosing block, such as the name of a YAML list
	blocks            []indentBlock
	nginxUpstreams    map[string]bool // names of nginx upstream blocks, which only look like hosts
}

// indentBlock is a run of lines with the same indentation.
type indentBlock struct {
	indent  int
	id      int    // the offset of its first line
	lastKey string // the first word of the last line scanned in this block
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

	// In "proxy_pass http://app", app may name an nginx upstream block and not a host. Drop such calls, unless they have
	// an explicit port.
	return slices.DeleteFunc(s.calls, func(call facts.Call) bool {
		return s.nginxUpstreams[call.Host] && call.PortSetting == facts.Setting{}
	})
}

// applyPortSettings looks for a setting such as DB_PORT for each call whose address has no explicit port, and sets the
// call's port from that setting.
func (s *scanner) applyPortSettings(envPorts map[hostPortPairKey]portSetting) {
	for i, pairKey := range s.pairKeysByCallIndex {
		call := &s.calls[i]
		if port, ok := s.findPortSetting(pairKey, envPorts); ok {
			call.Port = port.number
			call.PortSetting = port.setting
		}

		// In a file, a name without a port is only a guess: it could also be a metric label, for example.
		if s.Kind == KindFile && call.Port == 0 && !isServiceDNSName(call.Host) {
			call.Guessed = true
		}
	}
}

// findPortSetting returns the port setting that belongs to a host setting. For environment variables, the host's name
// may have an extra prefix: API_PORT also belongs to SHOP_API_URL.
func (s *scanner) findPortSetting(
	pairKey hostPortPairKey, envPorts map[hostPortPairKey]portSetting,
) (portSetting, bool) {
	port, ok := s.portSettings[pairKey]
	if ok || s.Kind != KindEnv {
		return port, ok
	}

	for prefix := pairKey.keyPrefix; len(prefix) > 1; prefix = prefix[1:] {
		if port, ok := envPorts[hostPortPairKey{keyPrefix: prefix, blockID: s.ContainerIndex}]; ok {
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
			// Skip a scheme that is inside the previous URL's password, as in redis://user:a://b@host.
			if !strings.ContainsAny(sincePrevious, " \t") && strings.Contains(restOfWord, "@") {
				continue
			}
		}
		schemes = append(schemes, match)
	}
	return schemes
}

// trackIndentation updates s.blocks and s.parentKey for the next line of a file. A host setting is paired only with a
// port setting of the same block.
func (s *scanner) trackIndentation(line string) {
	text := strings.TrimLeft(line, " \t-")
	indent := len(line) - len(text)

	// Close the blocks that are indented further than this line. A new list item or INI section also closes the block with
	// the same indentation.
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

	if n := len(s.blocks); n == 0 || s.blocks[n-1].indent < indent {
		s.blocks = append(s.blocks, indentBlock{indent: indent, id: s.lineOffset})
	}

	n := len(s.blocks)
	s.blocks[n-1].lastKey = wordRE.FindString(text)
	s.parentKey = ""
	if n > 1 {
		s.parentKey = s.blocks[n-2].lastKey
	} else if !strings.Contains(strings.TrimSpace(s.Text), "\n") { // a one-line file uses its file name as the key
		s.parentKey = s.Name
	}
}

// scanURL records the hosts of a URL. rest is the text after "://". It returns the number of bytes of rest that belong
// to the URL.
func (s *scanner) scanURL(rawScheme, rest string, offset int) (length int) {
	length = indexOrEnd(rest, " \t\n\"'`")
	authority := rest[:indexOrEnd(rest[:length], "/?#")]

	// Record no host if the supposed host may be part of a password. The password may contain a slash or a space, as in
	// redis://user:a/b@db, or be an option's value, as in redis://db,password=a@b.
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
			// In "DB_HOST=ask the admin", "ask" starts a sentence and is no host. A word is a whole value only if it is the last
			// word, follows a key on the same line, or precedes a comma.
			isWholeValue := expectValue && (isLast || !s.isKeyInherited() || strings.Contains(separator, ","))
			if s.scanValueWord(word, start, isWholeValue) {
				// More values for the same key may follow, until a semicolon.
				expectValue = expectValue && !strings.Contains(separator, ";")
				continue
			}
		}

		// The word is part of a credential, so it must not become the current key. In a command, a word that starts with "-"
		// is the next flag instead, and does become the key.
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

// isKeyInherited reports whether the current key is the name of the environment variable or of the enclosing block, as
// opposed to a word on the current line.
func (s *scanner) isKeyInherited() bool {
	return (s.Kind == KindEnv && s.key == s.Name) || (s.Kind == KindFile && s.key == s.parentKey)
}

// scanValueWord records a word if it is a host or a port, and reports whether it is one. isWholeValue is true if the
// word is the entire value of its key, and not part of a sentence.
func (s *scanner) scanValueWord(word string, offset int, isWholeValue bool) bool {
	// The word is the value of a key such as DB_PORT. Save it for the matching host setting, DB_HOST.
	prefix, isPortKey := splitHostPortKey(s.key)
	if isPortKey && (parsePort(word) != 0 || word == unresolvedVariable) {
		pairKey := hostPortPairKey{keyPrefix: prefix, blockID: s.currentBlockID()}
		s.portSettings[pairKey] = portSetting{number: parsePort(word), setting: s.settingAt(offset)}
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
	case call.Guessed && call.Port < 20: // probably an image tag, as in redis:7
		return false
	case hasPort:
		s.recordCall(call, offset, portFromAddress)
		return true
	case role >= roleAddress && isWholeValue: // a name without a port, under a key such as DB_HOST or DB_ADDR
		call.Guessed = role != roleHost && !inCluster
	case !inCluster || isNamespaceDomain(host): // any other bare word counts only if it is a Service's DNS name
		return false
	}

	s.recordCall(call, offset, portFromSeparateSetting)
	return true
}

// isServiceDNSName reports whether host is the DNS name of a Service, such as db.shop.svc.
func isServiceDNSName(host string) bool { return strings.Contains(host+".", ".svc.") }

// currentBlockID returns the ID of the innermost open block. Commands and environment variables have no blocks, so each
// of their lines gets its own ID.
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
	if source == portFromAddress {
		call.PortSetting = call.HostSetting
		s.calls = append(s.calls, call)
		return
	}

	// The port setting may not have been scanned yet, so applyPortSettings looks for it at the end.
	s.calls = append(s.calls, call)
	s.pairKeysByCallIndex[len(s.calls)-1] = s.currentPairKey()
}

// currentPairKey returns the key that links the setting being scanned to its host or port setting.
func (s *scanner) currentPairKey() hostPortPairKey {
	prefix, _ := splitHostPortKey(s.key)
	return hostPortPairKey{keyPrefix: prefix, blockID: s.currentBlockID()}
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

// settingAt returns the place in the pod's configuration of the byte at offset in the current line.
func (s *scanner) settingAt(offset int) facts.Setting {
	offset += s.lineOffset

	// A command's Text joins all elements of command and args. Find the element that contains the offset.
	setting := s.Setting
	fieldStart := 0
	for start, field := range s.FieldByWordOffset {
		if start <= offset && start >= fieldStart {
			fieldStart = start
			setting.Field = field
		}
	}

	setting.Line = strings.Count(s.Text[fieldStart:offset], "\n")
	return setting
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
