package need

import (
	"os"
	"runtime"
	"testing"
)

// Symlink creates a symbolic link, or skips the test. Windows requires a privilege for that, and
// Wine reports success without creating one.
func Symlink(t testing.TB, target, link string) {
	t.Helper()
	err := os.Symlink(target, link)
	if err == nil {
		_, err = os.Readlink(link)
	}
	if err != nil && runtime.GOOS == "windows" {
		t.Skipf("this system creates no symbolic link: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
}

// MovableOpenFiles skips a test in which an open file is renamed, replaced or deleted.
func MovableOpenFiles(t testing.TB) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not let an open file be renamed or deleted")
	}
}
