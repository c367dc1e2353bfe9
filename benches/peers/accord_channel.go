package main

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	// The standard library's decoder takes most of a draining worker's time, and three times that of JavaScript's.
	"github.com/goccy/go-json"
)

// clusterConfig returns a cluster.toml with default settings. The nodes keep their data below dir.
func clusterConfig(dir string, clients, peers [nodes]string) string {
	text := fmt.Sprintf("[cluster]\nname = \"peers\"\nreplication = %d\n", nodes)
	for node := range nodes {
		data := filepath.Join(dir, strconv.Itoa(node), "data")
		text += fmt.Sprintf("[[node]]\nid = %d\napi = %q\npeer = %q\ndata_dir = %q\n", node+1, clients[node], peers[node], data)
	}
	return text
}

// serveArguments writes node i's configuration, with further sections, to its directory.
func serveArguments(i int, dir string, clients, peers [nodes]string, sections string) ([]string, error) {
	text := clusterConfig(filepath.Dir(dir), clients, peers) + sections
	config := filepath.Join(dir, "cluster.toml")
	return []string{"serve", "--config", config, "--node", strconv.Itoa(i + 1)}, os.WriteFile(config, []byte(text), 0o644)
}

func isAccordAck(response []byte) bool { return bytes.HasPrefix(response, []byte(`{"type":"ack"`)) }

// accordChannel is one channel of a running cluster, reached through the REST API.
type accordChannel struct {
	trust   *tls.Config // nil without TLS
	clients [nodes]string
	path    string
	leader  int
}

// create creates the channel and finds its leader. It fails while the cluster is starting.
func (a *accordChannel) create(clients [nodes]string) error {
	a.clients = clients
	for node := range nodes {
		if err := a.request(node, "GET", "/readyz", "", nil); err != nil {
			return err
		}
	}
	var server, channel struct{ ID string }
	if err := a.request(0, "POST", "/api/servers", `{"name":"peers"}`, &server); err != nil {
		return err
	}
	channels := "/api/servers/" + server.ID + "/channels"
	if err := a.request(0, "POST", channels, `{"name":"keys"}`, &channel); err != nil {
		return err
	}
	a.path = channels + "/" + channel.ID
	// A new channel gets its leader with the first write.
	if err := a.request(0, "POST", a.path+"/messages", `{"username":"peers","message":"start"}`, nil); err != nil {
		return err
	}
	var view struct{ Leader int }
	if err := a.request(0, "GET", "/api/cluster/channels/"+channel.ID, "", &view); err != nil {
		return err
	}
	if view.Leader == 0 {
		return errors.New("there is no leader yet")
	}
	a.leader = view.Leader - 1
	return nil
}

// request sends a JSON request, and decodes the response into result unless that is nil.
func (a *accordChannel) request(node int, method, path, body string, result any) error {
	scheme := "http://"
	if a.trust != nil {
		scheme = "https://"
	}
	request, err := http.NewRequest(method, scheme+a.clients[node]+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	transport := &http.Transport{TLSClientConfig: a.trust, DisableKeepAlives: true}
	return exchange(&http.Client{Transport: transport, Timeout: writeWithin}, request, result)
}

func exchange(client *http.Client, request *http.Request, result any) error {
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s %s: %s: %s", request.Method, request.URL.Path, response.Status, text)
	case result == nil:
		return nil
	}
	return json.Unmarshal(text, result)
}
