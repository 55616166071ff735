//go:build !amd64

package snapdir

const canFold = false

func fold(crc uint64, p []byte) (uint64, []byte) { return crc, p }
