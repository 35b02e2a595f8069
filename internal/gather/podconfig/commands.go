package podconfig

import (
	"regexp"
	"strings"

	"minato/internal/gather/facts"
)

// The commands that take a host without a key. Only -P is the port of MySQL's clients.
var (
	netcatArgsRE   = regexp.MustCompile(`^(?:\s+-(?:[wiq]\s*\d+|[a-zA-Z]+\d*))*\s+` + hostPattern + `\s+([\d\x00]+)`)
	nslookupArgsRE = regexp.MustCompile(`^ +` + hostPattern + `(?:$|[\s;])`)
	hostFlagRE     = regexp.MustCompile(`^[^;|&]*?\s(?:-h\s*|--host[= ])["']?` + hostPattern)
	portFlagRE     = regexp.MustCompile(`^[^;|&]*?\s(?:-([pP])\s*|--port[= ])["']?(\d+)\b`)
)

// maxArgumentsLen limits the bytes that are searched after a command.
const maxArgumentsLen = 200

// scanCommandArgs reads the arguments of a known command.
func (s *scanner) scanCommandArgs(command, arguments string, offset int) {
	if len(arguments) > maxArgumentsLen { // a part of a host or a port would be a wrong one
		arguments = arguments[:strings.LastIndexByte(arguments[:maxArgumentsLen], ' ')+1]
	}

	switch command {
	case "upstream":
		s.nginxUpstreams[wordRE.FindString(arguments)] = true
	case "nc", "ncat", "netcat":
		if m := netcatArgsRE.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.recordCall(facts.Call{Host: m[1], Port: parsePort(m[2])}, offset, false)
		}
	case "nslookup":
		if m := nslookupArgsRE.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.recordCall(facts.Call{Host: m[1]}, offset, false)
		}
	case "psql", "pg_isready", "pg_dump", "pg_dumpall", "redis-cli", "mysql", "mysqladmin", "mysqldump", "mariadb":
		// If there is a second host, one of them may be in a password.
		if m := hostFlagRE.FindStringSubmatch(arguments); m != nil && !hostFlagRE.MatchString(arguments[len(m[0]):]) {
			c := facts.Call{Host: m[1]}
			if p := portFlagRE.FindStringSubmatch(arguments); p != nil && (command[0] != 'm' || p[1] != "p") {
				c.Port = parsePort(p[2])
			}
			s.key = command
			s.recordCall(c, offset, false)
		}
	}
}

var (
	sqlServerRE = regexp.MustCompile(`(?i)\b(?:server|data source)=(tcp:)?[\w.-]+(,)\d`)
	chownRE     = regexp.MustCompile(`\bchown( +-\S+)* +\S+`)
)

// normalizeLine gives SQL Server's addresses the usual form, and blanks out USER:GROUP. Offsets stay the same.
func normalizeLine(line string) string {
	if strings.Contains(line, ",") {
		for _, m := range sqlServerRE.FindAllStringSubmatchIndex(line, -1) {
			line = line[:m[4]] + ":" + line[m[5]:]
			if m[2] >= 0 {
				line = line[:m[2]] + "    " + line[m[3]:]
			}
		}
	}
	if !strings.Contains(line, "chown") {
		return line
	}
	return chownRE.ReplaceAllStringFunc(line, func(text string) string { return strings.Repeat(" ", len(text)) })
}
