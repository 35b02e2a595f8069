package nginx

import (
	"crypto/subtle"
	"strings"

	"github.com/tg123/go-htpasswd"
)

// desHash is a traditional crypt(3) hash, as written by `htpasswd -d`: 2 characters of salt and 11 of digest. Package
// crypto/des cannot compute it, because the salt modifies the cipher itself.
type desHash string

func parseDESCrypt(hash string) (htpasswd.EncodedPasswd, error) {
	return desHash(hash), nil
}

func (h desHash) MatchesPassword(password string) bool {
	salt := string(h[:2])
	computed := desCrypt(password, salt)
	return subtle.ConstantTimeCompare([]byte(computed), []byte(h)) == 1
}

// cryptDigits is the base64 alphabet of crypt(3).
const cryptDigits = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// desCrypt encrypts a block of zeros 25 times, with the first 8 characters of the password as the key.
func desCrypt(password, salt string) string {
	keys := desRoundKeys(password)

	// Each of the 12 salt bits swaps one bit of the expansion with the bit 24 places later.
	var swaps uint64
	for i := range 12 {
		digit := strings.IndexByte(cryptDigits, salt[i/6])
		swaps |= uint64(digit>>(i%6)&1) << (23 - i)
	}

	// Run the 16 Feistel rounds of DES 25 times. The halves are swapped back after each encryption.
	var left, right uint64
	for range 25 {
		for _, key := range keys {
			left, right = right, left^desRound(right, key, swaps)
		}
		left, right = right, left
	}

	// Encode the 64 bits as 11 digits of 6 bits each, most significant first.
	block := permuteBits(left<<32|right, 64, desFinalPermutation[:])
	out := []byte(salt)
	for range 11 {
		out = append(out, cryptDigits[block>>58])
		block <<= 6
	}
	return string(out)
}

// desRoundKeys derives the 16 DES round keys from the first 8 characters of a password.
func desRoundKeys(password string) (keys [16]uint64) {
	// Each character gives its low 7 bits to one byte of the key. The lowest bit of a DES key byte is unused.
	var key uint64
	for i := range min(len(password), 8) {
		key |= uint64(password[i]<<1) << (56 - 8*i)
	}

	// For each round, rotate both 28-bit halves of the key to the left, and select 48 bits from them.
	const halfMask = 1<<28 - 1
	key = permuteBits(key, 64, desPermutedChoice1[:])
	left, right := key>>28, key&halfMask
	for i, shift := range [16]int{1, 1, 2, 2, 2, 2, 2, 2, 1, 2, 2, 2, 2, 2, 2, 1} {
		left = (left<<shift | left>>(28-shift)) & halfMask
		right = (right<<shift | right>>(28-shift)) & halfMask
		keys[i] = permuteBits(left<<28|right, 56, desPermutedChoice2[:])
	}
	return keys
}

// desRound computes the cipher function f of FIPS 46-3, modified by the salt bits in swaps.
func desRound(right, key, swaps uint64) uint64 {
	// Expand 32 bits to 48: wrap one bit around at each end, then take 8 overlapping groups of 6 bits.
	wrapped := right&1<<33 | right<<1 | right>>31
	var expanded uint64
	for i := range 8 {
		expanded = expanded<<6 | wrapped>>(28-4*i)&63
	}

	// Swap the bits that the salt selects, and mix in the round key.
	differing := (expanded>>24 ^ expanded) & swaps
	expanded ^= differing<<24 ^ differing ^ key

	// Substitute each group of 6 bits through its S-box. The outer two bits select the row, the inner four the column.
	var out uint64
	for i, box := range desSBoxes {
		group := expanded >> (42 - 6*i) & 63
		row := group>>4&2 | group&1
		column := group >> 1 & 15
		out = out<<4 | box[row]>>(60-4*column)&15
	}
	return permuteBits(out, 32, desPermutation[:])
}

// permuteBits selects and reorders the bits of a number that is width bits wide. In the table, 1 means the most
// significant bit.
func permuteBits(in uint64, width uint8, table []uint8) (out uint64) {
	for _, bit := range table {
		out = out<<1 | in>>(width-bit)&1
	}
	return out
}

// Tables from FIPS 46-3. Each S-box row is packed into a uint64, with one hexadecimal digit per column.
var (
	desPermutedChoice1 = [56]uint8{
		57, 49, 41, 33, 25, 17, 9, 1, 58, 50, 42, 34, 26, 18, 10, 2, 59, 51, 43, 35, 27, 19, 11, 3, 60, 52, 44, 36,
		63, 55, 47, 39, 31, 23, 15, 7, 62, 54, 46, 38, 30, 22, 14, 6, 61, 53, 45, 37, 29, 21, 13, 5, 28, 20, 12, 4,
	}
	desPermutedChoice2 = [48]uint8{
		14, 17, 11, 24, 1, 5, 3, 28, 15, 6, 21, 10, 23, 19, 12, 4, 26, 8, 16, 7, 27, 20, 13, 2,
		41, 52, 31, 37, 47, 55, 30, 40, 51, 45, 33, 48, 44, 49, 39, 56, 34, 53, 46, 42, 50, 36, 29, 32,
	}
	desPermutation = [32]uint8{
		16, 7, 20, 21, 29, 12, 28, 17, 1, 15, 23, 26, 5, 18, 31, 10,
		2, 8, 24, 14, 32, 27, 3, 9, 19, 13, 30, 6, 22, 11, 4, 25,
	}
	desFinalPermutation = [64]uint8{
		40, 8, 48, 16, 56, 24, 64, 32, 39, 7, 47, 15, 55, 23, 63, 31,
		38, 6, 46, 14, 54, 22, 62, 30, 37, 5, 45, 13, 53, 21, 61, 29,
		36, 4, 44, 12, 52, 20, 60, 28, 35, 3, 43, 11, 51, 19, 59, 27,
		34, 2, 42, 10, 50, 18, 58, 26, 33, 1, 41, 9, 49, 17, 57, 25,
	}
	desSBoxes = [8][4]uint64{
		{0xE4D12FB83A6C5907, 0x0F74E2D1A6CB9538, 0x41E8D62BFC973A50, 0xFC8249175B3EA06D},
		{0xF18E6B34972DC05A, 0x3D47F28EC01A69B5, 0x0E7BA4D158C6932F, 0xD8A13F42B67C05E9},
		{0xA09E63F51DC7B428, 0xD709346A285ECBF1, 0xD6498F30B12C5AE7, 0x1AD069874FE3B52C},
		{0x7DE3069A1285BC4F, 0xD8B56F03472C1AE9, 0xA690CB7DF13E5284, 0x3F06A1D8945BC72E},
		{0x2C417AB6853FD0E9, 0xEB2C47D150FA3986, 0x421BAD78F9C5630E, 0xB8C71E2D6F09A453},
		{0xC1AF92680D34E75B, 0xAF427C9561DE0B38, 0x9EF528C3704A1DB6, 0x432C95FABE17608D},
		{0x4B2EF08D3C975A61, 0xD0B7491AE35C2F86, 0x14BDC37EAF680592, 0x6BD814A7950FE23C},
		{0xD2846FB1A93E50C7, 0x1FD8A374C56B0E92, 0x7B419CE206ADF358, 0x21E74A8DFC90356B},
	}
)
