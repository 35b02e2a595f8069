package instance

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strconv"
	"strings"
)

var validZone = regexp.MustCompile(`^[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*$`)

// ParseZone validates and normalizes the value of --lan-zone, which is ZONE or ZONE:PORT. An empty value disables the
// zone.
func ParseZone(text string) (string, error) {
	if text == "" {
		return "", nil
	}

	zone, port, hasPort := strings.Cut(text, ":")
	zone = strings.ToLower(strings.Trim(zone, "."))
	if !validZone.MatchString(zone) || len(zone) > 253 {
		return "", errors.New("must be a DNS name such as home.arpa, or with a port home.arpa:5300")
	}
	if !hasPort {
		return zone, nil
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", errors.New("the port must be a number from 1 to 65535")
	}
	return zone + ":" + port, nil
}

// LANZoneNameAndPort splits LANZone into name and port, which defaults to 53. Both are zero if there is no zone.
func (c Config) LANZoneNameAndPort() (name string, port uint16) {
	name, text, hasPort := strings.Cut(c.LANZone, ":")
	if name != "" && !hasPort {
		return name, 53
	}
	n, _ := strconv.ParseUint(text, 10, 16) // ParseZone has checked it
	return name, uint16(n)
}

// LANZoneName returns LANZone without its port.
func (c Config) LANZoneName() string {
	name, _ := c.LANZoneNameAndPort()
	return name
}

// checkZone rejects a LAN zone that overlaps the cluster domain or a reverse zone, which only the cluster DNS may
// answer.
func (c Config) checkZone() error {
	zone := c.LANZoneName()
	for _, other := range []string{strings.ToLower(c.ClusterDomain), "in-addr.arpa", "ip6.arpa"} {
		if strings.HasSuffix("."+zone, "."+other) || strings.HasSuffix("."+other, "."+zone) {
			return fmt.Errorf("--lan-zone %s overlaps %s, which the cluster's DNS answers; choose another zone", zone, other)
		}
	}
	return nil
}

// zoneOwnersFile records which namespace owns each DNS name that several namespaces claim.
const zoneOwnersFile = "lan-zone.json"

// LoadZoneOwners returns the owners that SaveZoneOwners last wrote, or nil if there are none.
func (i Instance) LoadZoneOwners() (owners map[string]string, err error) {
	b, err := os.ReadFile(i.statePath(zoneOwnersFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &owners)
	}
	return owners, err
}

// SaveZoneOwners saves, for the next start, which namespace owns each DNS name that several namespaces claim.
func (i Instance) SaveZoneOwners(owners map[string]string) error {
	return writeJSON(i.statePath(zoneOwnersFile), owners)
}
