package dns

import "encoding/binary"

// TruncateRecords cuts body, which holds n records, after the last whole record that fits into room bytes. It returns
// the shortened body and the number of records in it.
func TruncateRecords(body []byte, n, room int) (fit []byte, records int) {
	end := 0
	for records < n {
		next := NextRecordOffset(body, end)
		if next < 0 || next > room {
			break
		}
		end = next
		records++
	}
	return body[:end], records
}

// NextRecordOffset returns the offset just past the record that starts at offset, or -1 if that record is incomplete.
func NextRecordOffset(b []byte, offset int) int {
	const fixedLen = 10 // type, class, TTL and data length

	// Skip the owner name. It ends in a zero byte, or in a two-byte compression pointer that starts with 0xC0 or more.
	for offset < len(b) && b[offset] != 0 && b[offset] < 0xC0 {
		offset += 1 + int(b[offset])
	}
	if offset >= len(b) {
		return -1
	}
	if b[offset] >= 0xC0 {
		offset++
	}
	offset++

	if offset+fixedLen > len(b) {
		return -1
	}
	dataLen := int(binary.BigEndian.Uint16(b[offset+8:])) // the last two bytes of the fixed part
	offset += fixedLen + dataLen
	if offset > len(b) {
		return -1
	}
	return offset
}

// TTLOffset returns the offset of the TTL field in the record that starts at offset. The caller must first check with
// NextRecordOffset that the record is complete.
func TTLOffset(b []byte, offset int) int {
	// Skip the owner name. It ends in a zero byte, or in a two-byte compression pointer that starts with 0xC0 or more.
	for b[offset] != 0 && b[offset] < 0xC0 {
		offset += 1 + int(b[offset])
	}
	if b[offset] >= 0xC0 {
		offset++
	}
	return offset + 1 + typeClassLen
}
