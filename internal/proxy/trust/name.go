package trust

import (
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// attributeNames maps the OIDs of common attributes of a distinguished name to OpenSSL's short names.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST",
	"2.5.4.9": "street", "2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.13": "description",
	"2.5.4.15": "businessCategory", "2.5.4.17": "postalCode", "2.5.4.41": "name", "2.5.4.42": "GN",
	"2.5.4.43": "initials", "2.5.4.44": "generationQualifier", "2.5.4.46": "dnQualifier", "2.5.4.65": "pseudonym",
	"2.5.4.72": "role", "2.5.4.97": "organizationIdentifier", "1.2.840.113549.1.9.1": "emailAddress",
	"1.2.840.113549.1.9.2": "unstructuredName", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// attributeSET is one relative distinguished name (RDN). The type name must end in SET, because that makes
// encoding/asn1 decode it as an ASN.1 SET.
type attributeSET []struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// FormatDN formats the DER-encoded subject or issuer of a certificate as nginx does (RFC 2253), in printable ASCII.
// Package pkix is not used because it reorders the attributes and prints an email address in numeric form.
func FormatDN(der []byte) string {
	var rdns []attributeSET
	if _, err := asn1.Unmarshal(der, &rdns); err != nil {
		return ""
	}

	var formatted []string
	for _, rdn := range slices.Backward(rdns) {
		var attrs []string
		for _, attr := range slices.Backward(rdn) {
			attrs = append(attrs, formatAttribute(attr.Type, attr.Value))
		}
		formatted = append(formatted, strings.Join(attrs, "+"))
	}
	return strings.Join(formatted, ",")
}

// formatAttribute returns "name=value". The value is in hex if the attribute is unknown or is not a string.
func formatAttribute(oid asn1.ObjectIdentifier, value asn1.RawValue) string {
	name, known := attributeNames[oid.String()]
	if !known {
		name = oid.String()
	}

	var text string
	_, err := asn1.Unmarshal(value.FullBytes, &text)
	if !known || err != nil {
		return fmt.Sprintf("%s=#%X", name, value.FullBytes)
	}
	return name + "=" + escapeDNValue(text)
}

// escapeDNValue escapes the special characters of RFC 2253, and writes bytes other than printable ASCII in hex.
func escapeDNValue(value string) string {
	var b strings.Builder
	for i, c := range []byte(value) {
		if c < ' ' || c >= 0x7f {
			fmt.Fprintf(&b, `\%02X`, c)
			continue
		}

		special := strings.IndexByte(`,+"\<>;`, c) >= 0
		leadingHash := i == 0 && c == '#'
		outerSpace := c == ' ' && (i == 0 || i == len(value)-1)
		if special || leadingHash || outerSpace {
			b.WriteByte('\\')
		}
		b.WriteByte(c)
	}
	return b.String()
}
