package podconfig

import (
	"regexp"
	"strings"

	"minato/internal/gather/facts"
)

// These patterns match the arguments of commands such as nc and psql, which name a host without a descriptive key.
var (
	netcatArgsRE   = regexp.MustCompile(`^(?:\s+-(?:[wiq]\s*\d+|[a-zA-Z]+\d*))*\s+` + hostPattern + `\s+([\d\x00]+)`)
	nslookupArgsRE = regexp.MustCompile(`^ +` + hostPattern + `(?:$|[\s;])`)
	hostFlagRE     = regexp.MustCompile(`^[^;|&]*?\s(?:-h\s*|--host[= ])["']?` + hostPattern)
	portFlagRE     = regexp.MustCompile(`^[^;|&]*?\s(?:-([pP])\s*|--port[= ])["']?(\d+)\b`)
)

// maxArgumentsLen is the number of bytes after a command that are searched for a host.
const maxArgumentsLen = 200

// scanCommandArgs records the host in the arguments of a well-known command. It ignores other commands.
func (s *scanner) scanCommandArgs(command, arguments string, offset int) {
	if len(arguments) > maxArgumentsLen {
		// Truncate at a space, so that no host or port is cut in half.
		arguments = arguments[:strings.LastIndexByte(arguments[:maxArgumentsLen], ' ')+1]
	}

	switch command {
	// In an nginx configuration, "upstream NAME" declares a name that only looks like a host.
	case "upstream":
		s.nginxUpstreams[wordRE.FindString(arguments)] = true
	case "nc", "ncat", "netcat":
		if m := netcatArgsRE.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.recordCall(facts.Call{Host: m[1], Port: parsePort(m[2])}, offset, portFromAddress)
		}
	case "nslookup":
		if m := nslookupArgsRE.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.recordCall(facts.Call{Host: m[1]}, offset, portFromAddress)
		}
	case "psql", "pg_isready", "pg_dump", "pg_dumpall", "redis-cli", "mysql", "mysqladmin", "mysqldump", "mariadb":
		s.scanDatabaseClientArgs(command, arguments, offset)
	}
}

func (s *scanner) scanDatabaseClientArgs(command, arguments string, offset int) {
	host := hostFlagRE.FindStringSubmatch(arguments)
	if host == nil {
		return
	}
	if hostFlagRE.MatchString(arguments[len(host[0]):]) {
		return // a second -h flag suggests that one of the two is really part of a password
	}

	call := facts.Call{Host: host[1]}
	if port := portFlagRE.FindStringSubmatch(arguments); port != nil {
		// MySQL and MariaDB clients take the port as -P. Their -p is the password.
		isPassword := command[0] == 'm' && port[1] == "p"
		if !isPassword {
			call.Port = parsePort(port[2])
		}
	}

	s.key = command
	s.recordCall(call, offset, portFromAddress)
}

var (
	sqlServerRE = regexp.MustCompile(`(?i)\b(?:server|data source)=(tcp:)?[\w.-]+(,)\d`)
	chownRE     = regexp.MustCompile(`\bchown( +-\S+)* +\S+`)
)

// normalizeLine rewrites SQL Server's "host,port" as "host:port", and blanks out chown's USER:GROUP, which looks like
// an address. The length of the line stays the same, so offsets remain valid.
func normalizeLine(line string) string {
	if strings.Contains(line, ",") {
		for _, m := range sqlServerRE.FindAllStringSubmatchIndex(line, -1) {
			// m[4]:m[5] is the comma. m[2]:m[3] is the optional "tcp:" prefix, which is blanked out.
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
