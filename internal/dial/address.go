package dial

// HostPort is a TCP address whose host name is resolved each time that it is dialed. It is a
// net.Addr.
type HostPort string

// Network returns "tcp".
func (HostPort) Network() string { return "tcp" }

func (a HostPort) String() string { return string(a) }
