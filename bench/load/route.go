package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	routeTimeout = 30 * time.Second
	routePause   = 50 * time.Millisecond
	readWrite    = "6"
	defaultTopic = "TBW102"
)

var errNoRoute = errors.New("the name server has no route")

// route has the fields of TopicRouteData that the load needs.
type route struct {
	Queues []struct {
		Broker string `json:"brokerName"`
		Read   int    `json:"readQueueNums"`
		Write  int    `json:"writeQueueNums"`
		Perm   int    `json:"perm"`
	} `json:"queueDatas"`
	Brokers []struct {
		Name      string            `json:"brokerName"`
		Addresses map[string]string `json:"brokerAddrs"`
	} `json:"brokerDatas"`
}

// broker is a master or leader, which accepts sends.
type broker struct{ name, address string }

// place is one queue.
type place struct {
	topic  string
	broker string
	queue  int
}

// routeOf requests the route of a topic; errNoRoute if there is none.
func routeOf(nameServer, topic string, timeout time.Duration) (*route, error) {
	fields := []field{{"topic", topic}, {"acceptStandardJsonOnly", "true"}}
	a, err := askAny(nameServer, codeRoute, fields, timeout)
	switch {
	case err != nil:
		return nil, err
	case a.code == answerNoTopic:
		return nil, errNoRoute
	case a.code != answerOK:
		return nil, fmt.Errorf("route of %s: %s", topic, a.remark())
	}
	found := &route{}
	if err := json.Unmarshal(a.body, found); err != nil {
		return nil, fmt.Errorf("route of %s: %w", topic, err)
	}
	return found, nil
}

// masters returns the brokers with id 0 by name, and how many names have none. Names like
// RaftNode00@1 are left out: through them a follower forwards sends.
func (r *route) masters() (found []broker, missing int) {
	for _, b := range r.Brokers {
		address := b.Addresses["0"]
		if strings.Contains(b.Name, "@") {
			continue
		}
		if address == "" {
			missing++
		} else {
			found = append(found, broker{b.Name, address})
		}
	}
	slices.SortFunc(found, func(a, b broker) int { return strings.Compare(a.name, b.name) })
	return found, missing
}

// has reports whether each broker has n queues of the topic.
func (r *route) has(brokers []broker, n int) bool {
	for _, b := range brokers {
		fits := false
		for _, q := range r.Queues {
			fits = fits || q.Broker == b.name && q.Read == n && q.Write == n
		}
		if !fits {
			return false
		}
	}
	return true
}

// findBrokers waits for the brokers that accept sends: those at the name server, or the given one.
func findBrokers(o *options) ([]broker, error) {
	if o.broker != "" {
		return []broker{{"", o.broker}}, nil
	}
	var found []broker
	err := waitFor("a broker with id 0 in the route of "+defaultTopic, func() error {
		r, err := routeOf(o.nameServer, defaultTopic, askTimeout)
		if err != nil {
			return err
		}
		missing := 0
		if found, missing = r.masters(); len(found) == 0 || missing > 0 {
			return fmt.Errorf("%d have one, %d have none", len(found), missing)
		}
		return nil
	})
	return found, err
}

// ensureTopic creates the topic of the run at every broker and waits for its route.
func ensureTopic(o *options, brokers []broker) error {
	if o.nameServer != "" {
		if r, err := routeOf(o.nameServer, o.topic, askTimeout); err == nil && r.has(brokers, o.queues) {
			return nil
		}
	}
	for _, b := range brokers {
		if err := createTopic(o, o.topic, b); err != nil {
			return err
		}
	}
	return waitForRoute(o, brokers)
}

func createTopic(o *options, topic string, b broker) error {
	queues := strconv.Itoa(o.queues)
	fields := []field{
		{"topic", topic}, {"defaultTopic", defaultTopic}, {"readQueueNums", queues},
		{"writeQueueNums", queues}, {"perm", readWrite}, {"topicFilterType", "SINGLE_TAG"},
		{"topicSysFlag", "0"}, {"order", "false"},
	}
	a, err := ask(b.address, codeCreateTopic, fields, askTimeout)
	if err != nil {
		return fmt.Errorf("create topic %s at %s: %w", topic, b.address, err)
	}
	if a.code != answerOK {
		return fmt.Errorf("create topic %s at %s: %s", topic, b.address, a.remark())
	}
	return nil
}

func waitForRoute(o *options, brokers []broker) error {
	if o.nameServer == "" {
		return nil
	}
	what := fmt.Sprintf("%d queues in the route of topic %s", o.queues, o.topic)
	return waitFor(what, func() error {
		r, err := routeOf(o.nameServer, o.topic, askTimeout)
		if err == nil && !r.has(brokers, o.queues) {
			err = fmt.Errorf("the route has %+v", r.Queues)
		}
		return err
	})
}

// waitFor retries until there is no error or the timeout is over.
func waitFor(what string, try func() error) error {
	end := time.Now().Add(routeTimeout)
	for {
		err := try()
		if err == nil {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("waited %v for %s: %w", routeTimeout, what, err)
		}
		time.Sleep(routePause)
	}
}
