// Package embed stands in for the package with which the tests of Kubernetes start etcd in their own process.
// It starts MEMBERS processes of the binary SERVER instead, so the tests need no change and contain no etcd.
//
// It has only what those tests use. If a later version uses another setting, it does not compile.
package embed

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

const startTimeout = time.Minute

// Config has the settings that a test may change.
type Config struct {
	Dir                         string
	UnsafeNoFsync               bool
	QuotaBackendBytes           int64
	WatchProgressNotifyInterval time.Duration
	ClientTLSInfo               transport.TLSInfo
	// Only the scheme counts, because each member needs ports of its own.
	ListenClientUrls []url.URL

	// These are ignored.
	Name, InitialCluster                                   string
	AdvertiseClientUrls, ListenPeerUrls, AdvertisePeerUrls []url.URL
	ZapLoggerBuilder                                       *zap.Logger
}

// NewConfig returns the server's defaults.
func NewConfig() *Config { return &Config{} }

// InitialClusterFromName returns a value for an ignored setting.
func (*Config) InitialClusterFromName(name string) string { return name }

// NewZapLoggerBuilder returns a value for an ignored setting. The members log to standard error.
func NewZapLoggerBuilder(logger *zap.Logger) *zap.Logger { return logger }

func (config *Config) flags() []string {
	tls := config.ClientTLSInfo
	flags := []string{
		"--log-level=error",
		fmt.Sprint("--unsafe-no-fsync=", config.UnsafeNoFsync),
		fmt.Sprint("--quota-backend-bytes=", config.QuotaBackendBytes),
		fmt.Sprint("--watch-progress-notify-interval=", config.WatchProgressNotifyInterval),
	}
	if !tls.Empty() {
		flags = append(flags, "--cert-file="+tls.CertFile, "--key-file="+tls.KeyFile, "--trusted-ca-file="+tls.TrustedCAFile)
	}
	return flags
}

// Etcd is a running cluster.
type Etcd struct {
	// Server is the cluster itself. etcd has further types for the methods that the tests call on it.
	Server   *Etcd
	members  []*member
	endpoint string
}

type member struct {
	name, clientURL, peerURL, metricsURL string
	process                              *os.Process
	// Closed when the process has exited.
	exited chan struct{}
}

var (
	lastPort atomic.Int32
	client   = http.Client{Timeout: 3 * time.Second}
)

// nextURL counts through the ports below the ephemeral range. The tests have a network namespace to themselves.
func nextURL(scheme string) string {
	return fmt.Sprintf("%s://127.0.0.1:%d", scheme, 10000+lastPort.Add(1)%20000)
}

// StartEtcd starts the members, and waits until all are healthy.
func StartEtcd(config *Config) (*Etcd, error) {
	count, err := strconv.Atoi(os.Getenv("MEMBERS"))
	if err != nil {
		return nil, fmt.Errorf("MEMBERS: %w", err)
	}
	etcd := &Etcd{}
	etcd.Server = etcd
	if err := etcd.start(config, count); err != nil {
		etcd.Close()
		return nil, err
	}
	fmt.Println("embed: started a cluster")
	return etcd, nil
}

func (etcd *Etcd) start(config *Config, count int) error {
	var cluster []string
	for number := range count {
		member := &member{
			name:       fmt.Sprint("m", number),
			clientURL:  nextURL(config.ListenClientUrls[0].Scheme),
			peerURL:    nextURL("http"),
			metricsURL: nextURL("http"),
			exited:     make(chan struct{}),
		}
		etcd.members = append(etcd.members, member)
		cluster = append(cluster, member.name+"="+member.peerURL)
	}
	for _, member := range etcd.members {
		if err := member.start(config, strings.Join(cluster, ",")); err != nil {
			return err
		}
	}
	for _, member := range etcd.members {
		if err := member.awaitHealth(); err != nil {
			return err
		}
	}
	for _, member := range etcd.members {
		if count == 1 || strings.Contains(member.get("/metrics"), "\netcd_server_is_leader 0") {
			etcd.endpoint = member.clientURL
			return nil
		}
	}
	return errors.New("no member is a follower")
}

func (member *member) start(config *Config, cluster string) error {
	command := exec.Command(os.Getenv("SERVER"), append(config.flags(),
		"--name="+member.name,
		"--data-dir="+filepath.Join(config.Dir, member.name),
		"--listen-client-urls="+member.clientURL,
		"--advertise-client-urls="+member.clientURL,
		"--listen-peer-urls="+member.peerURL,
		"--initial-advertise-peer-urls="+member.peerURL,
		"--listen-metrics-urls="+member.metricsURL,
		"--initial-cluster="+cluster,
	)...)
	command.Env, command.Stderr = []string{}, os.Stderr
	if err := command.Start(); err != nil {
		return err
	}
	member.process = command.Process
	go func() {
		// Close kills the process, so it always ends with an error.
		_ = command.Wait()
		close(member.exited)
	}()
	return nil
}

func (member *member) awaitHealth() error {
	deadline := time.After(startTimeout)
	for !strings.Contains(member.get("/health"), `"true"`) {
		select {
		case <-member.exited:
			return fmt.Errorf("%s has exited", member.name)
		case <-deadline:
			return fmt.Errorf("%s is not healthy after %s", member.name, startTimeout)
		case <-time.After(20 * time.Millisecond):
		}
	}
	return nil
}

// get returns the body of a page, or nothing after an error.
func (member *member) get(path string) string {
	response, err := client.Get(member.metricsURL + path)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return string(body)
}

// Close kills the members. A member that has exited by itself fails the run, even if no test has noticed it.
func (etcd *Etcd) Close() {
	for _, member := range etcd.members {
		if member.process == nil {
			continue
		}
		if member.process.Kill() != nil {
			fmt.Println("embed: a member has exited by itself")
		}
		<-member.exited
	}
	etcd.members = nil
}

// Stop is Close.
func (etcd *Etcd) Stop() { etcd.Close() }

// Cluster returns the cluster itself.
func (etcd *Etcd) Cluster() *Etcd { return etcd }

// ClientURLs returns the URL of a follower, or of the only member.
func (etcd *Etcd) ClientURLs() []string { return []string{etcd.endpoint} }

// ReadyNotify returns a closed channel, because StartEtcd has waited.
func (*Etcd) ReadyNotify() <-chan struct{} { return closed[struct{}]() }

// Err returns a closed channel. Close reports a member that has exited.
func (*Etcd) Err() <-chan error { return closed[error]() }

func closed[T any]() <-chan T {
	channel := make(chan T)
	close(channel)
	return channel
}
