# Listens for $1 seconds on each free HOST/PORT in the other arguments, and prints "listener PID".
# Without a listener, a firewall that rejects packets looks like an unused port.
# A new server may lack Python, but Debian and Ubuntu cannot be installed without these parts of Perl.
LC_ALL=C exec perl -MIO::Socket::IP -e '
  my $seconds = shift;
  my @sockets = map {
    my ($host, $port) = split "/";
    IO::Socket::IP->new(LocalHost => $host, LocalPort => $port, Listen => 128, ReuseAddr => 1);
  } @ARGV;
  my $pid = fork // die "cannot fork: $!";
  if ($pid) {
    print "listener $pid\n";
    exit;
  }
  close $_ for STDIN, STDOUT, STDERR;
  sleep $seconds;
' "$@"
