package trust

import (
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// attributeNames are the short names that OpenSSL has for the usual parts of a name.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST",
	"2.5.4.9": "street", "2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.13": "description",
	"2.5.4.15": "businessCategory", "2.5.4.17": "postalCode", "2.5.4.41": "name", "2.5.4.42": "GN",
	"2.5.4.43": "initials", "2.5.4.44": "generationQualifier", "2.5.4.46": "dnQualifier", "2.5.4.65": "pseudonym",
	"2.5.4.72": "role", "2.5.4.97": "organizationIdentifier", "1.2.840.113549.1.9.1": "emailAddress",
	"1.2.840.113549.1.9.2": "unstructuredName", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// attributeSET is one element of a name. Package asn1 takes the end of the type's name for its tag.
type attributeSET []struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// FormatDN writes the subject or the issuer of a certificate as nginx does (RFC 2253), in printable ASCII. Package pkix
// would change the order of the parts, and write an e-mail address as a number.
func FormatDN(der []byte) string {
	var elements []attributeSET
	if _, err := asn1.Unmarshal(der, &elements); err != nil {
		return ""
	}

	var all []string
	for _, element := range slices.Backward(elements) {
		var parts []string
		for _, a := range slices.Backward(element) {
			var text string
			name, known := attributeNames[a.Type.String()]
			if !known {
				name = a.Type.String()
			}
			if _, err := asn1.Unmarshal(a.Value.FullBytes, &text); known && err == nil {
				parts = append(parts, name+"="+escapeDNValue(text))
			} else {
				parts = append(parts, fmt.Sprintf("%s=#%X", name, a.Value.FullBytes))
			}
		}
		all = append(all, strings.Join(parts, "+"))
	}
	return strings.Join(all, ",")
}

func escapeDNValue(value string) string {
	var b strings.Builder
	for i, c := range []byte(value) {
		switch {
		case c < ' ' || c >= 0x7f:
			fmt.Fprintf(&b, `\%02X`, c)
			continue
		case strings.IndexByte(`,+"\<>;`, c) >= 0, i == 0 && c == '#', c == ' ' && (i == 0 || i == len(value)-1):
			b.WriteByte('\\')
		}
		b.WriteByte(c)
	}
	return b.String()
}
