package podconfig

import (
	"regexp"
	"strings"

	"minato/internal/gather/facts"
)

// The commands that take a host without a key. Only -P is the port of MySQL's clients.
var (
	netcat = regexp.MustCompile(`^(?:\s+-(?:[wiq]\s*\d+|[a-zA-Z]+\d*))*\s+` + hostPattern + `\s+([\d\x00]+)`)
	lookup = regexp.MustCompile(`^ +` + hostPattern + `(?:$|[\s;])`)
	client = regexp.MustCompile(`^[^;|&]*?\s(?:-h\s*|--host[= ])["']?` + hostPattern)
	ports  = regexp.MustCompile(`^[^;|&]*?\s(?:-([pP])\s*|--port[= ])["']?(\d+)\b`)
)

// maxArguments limits the bytes that are searched after a command.
const maxArguments = 200

// follow reads the arguments of a known command.
func (s *scanner) follow(command, arguments string, offset int) {
	if len(arguments) > maxArguments { // a part of a host or a port would be a wrong one
		arguments = arguments[:strings.LastIndexByte(arguments[:maxArguments], ' ')+1]
	}

	switch command {
	case "upstream":
		s.defined[word.FindString(arguments)] = true
	case "nc", "ncat", "netcat":
		if m := netcat.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.add(facts.Call{Host: m[1], Port: number(m[2])}, offset, false)
		}
	case "nslookup":
		if m := lookup.FindStringSubmatch(arguments); m != nil {
			s.key = command
			s.add(facts.Call{Host: m[1]}, offset, false)
		}
	case "psql", "pg_isready", "pg_dump", "pg_dumpall", "redis-cli", "mysql", "mysqladmin", "mysqldump", "mariadb":
		// If there is a second host, one of them may be in a password.
		if m := client.FindStringSubmatch(arguments); m != nil && !client.MatchString(arguments[len(m[0]):]) {
			c := facts.Call{Host: m[1]}
			if p := ports.FindStringSubmatch(arguments); p != nil && (command[0] != 'm' || p[1] != "p") {
				c.Port = number(p[2])
			}
			s.key = command
			s.add(c, offset, false)
		}
	}
}

var (
	sqlServer = regexp.MustCompile(`(?i)\b(?:server|data source)=(tcp:)?[\w.-]+(,)\d`)
	owner     = regexp.MustCompile(`\bchown( +-\S+)* +\S+`)
)

// normalize gives SQL Server's addresses the usual form, and blanks out USER:GROUP. Offsets stay the same.
func normalize(line string) string {
	if strings.Contains(line, ",") {
		for _, m := range sqlServer.FindAllStringSubmatchIndex(line, -1) {
			line = line[:m[4]] + ":" + line[m[5]:]
			if m[2] >= 0 {
				line = line[:m[2]] + "    " + line[m[3]:]
			}
		}
	}
	if !strings.Contains(line, "chown") {
		return line
	}
	return owner.ReplaceAllStringFunc(line, func(text string) string { return strings.Repeat(" ", len(text)) })
}
