//go:build linux

package main

import (
	"fmt"
	"math/rand"
	"sync"
	"sync/atomic"
	"time"
)

const (
	crowdProducers = 4
	// Java's push consumer: it commits all offsets, asks for the members, sends a heartbeat, and waits after
	// a failed pull.
	commitPeriod    = 5 * time.Second
	membersPeriod   = 20 * time.Second
	heartbeatPeriod = 30 * time.Second
	retryPause      = time.Second
	// A pull commits its offset and waits; its subscription is that of the heartbeat.
	pushFlags = 1 | 2
	// A producer without a leader asks the name server this often.
	leaderPause = 10 * time.Millisecond
)

// rocketCrowd makes the requests of Java's producer and push consumer, at the leader only.
// Consumer group n reads topic n.
type rocketCrowd struct {
	o *options

	dialing sync.Mutex
	leader  string

	lock      sync.Mutex
	producers [crowdProducers]*link
	pauses    []time.Duration
	pausing   sync.Mutex
}

// dial connects to the leader, and asks the name server for another one while that fails.
func (r *rocketCrowd) dial(bufferBytes int) (l *link, err error) {
	for end := time.Now().Add(routeTimeout); time.Now().Before(end); {
		r.dialing.Lock()
		address := r.leader
		r.dialing.Unlock()
		if address != "" {
			if l, err = dialLink(address, bufferBytes, func(error) {}); err == nil {
				return l, nil
			}
		}
		r.dialing.Lock()
		if address == r.leader {
			time.Sleep(leaderPause)
			if route, err := routeOf(r.o.nameServer, defaultTopic, askTimeout); err == nil {
				if masters, _ := route.masters(); len(masters) > 0 {
					r.leader = masters[0].address
				}
			}
		}
		r.dialing.Unlock()
	}
	return nil, fmt.Errorf("no leader for %v: %v", routeTimeout, err)
}

func (r *rocketCrowd) producer(n int) (l *link, err error) {
	r.lock.Lock()
	defer r.lock.Unlock()
	if l = r.producers[n%crowdProducers]; l == nil || l.isLost() {
		l, err = r.dial(readBytes)
		r.producers[n%crowdProducers] = l
	}
	return l, err
}

// create makes the topics. It gives each queue a message, because a queue that never had one costs nothing.
func (r *rocketCrowd) create() error {
	l, err := r.producer(0)
	if err != nil {
		return err
	}
	err = each(r.o.topics, 32, func(n int) error { return createTopicOn(l, crowdTopic(n), r.o.queues, "") })
	if err != nil {
		return err
	}
	return each(r.o.topics*r.o.queues, 256, func(n int) error {
		done := make(chan struct{})
		r.send(crowdTopic(n/r.o.queues), n%r.o.queues, n, []byte("first"), func() { close(done) })
		<-done
		return nil
	})
}

// createTopicOn creates a topic; `more` has further fields of the request.
func createTopicOn(l *link, topic string, queues int, more string) error {
	return waitFor("topic "+topic, func() error {
		return l.ask(codeCreateTopic, nil, `"topic":"%s","defaultTopic":"TBW102","readQueueNums":"%d",`+
			`"writeQueueNums":"%[2]d","perm":"6","topicFilterType":"SINGLE_TAG","topicSysFlag":"0","order":"false"%[3]s`,
			topic, queues, more).unless("create topic", answerOK)
	})
}

func (r *rocketCrowd) send(topic string, queue, sequence int, body []byte, acknowledged func()) {
	r.sendWith("", topic, queue, sequence, body, acknowledged)
}

// sendWith sends with further properties, and repeats a failed send.
func (r *rocketCrowd) sendWith(properties, topic string, queue, sequence int, body []byte, acknowledged func()) {
	l, err := r.producer(sequence)
	if err != nil {
		warn("a send is dropped: %v", err)
		return
	}
	handle := func(a *answer) error {
		if a.code == answerOK {
			acknowledged()
		} else {
			time.AfterFunc(leaderPause, func() { r.sendWith(properties, topic, queue, sequence, body, acknowledged) })
		}
		return nil
	}
	l.call(codeSend, body, handle, `"a":"%s","b":"%s","c":"TBW102","d":"4","e":"%d","f":"0","g":"%d","h":"0",`+
		`"i":"KEYS\u0001%[2]s-%[5]d\u0002UNIQ_KEY\u0001%016[6]X%016[5]X\u0002WAIT\u0001true\u0002TAGS\u0001paid`+
		`\u0002price\u00017%[7]s","j":"0","k":"false","m":"false"`,
		r.o.group, topic, queue, time.Now().UnixMilli(), sequence, origin.UnixNano(), properties)
}

// resumptions returns how long each consumer that lost its connection since the last call has paused.
func (r *rocketCrowd) resumptions() (pauses []time.Duration) {
	r.pausing.Lock()
	defer r.pausing.Unlock()
	pauses, r.pauses = r.pauses, nil
	return pauses
}

// join gives each consumer group the same number of members.
func (r *rocketCrowd) join(arrived func([]byte)) error {
	members := r.o.connections / r.o.groups
	return each(members*r.o.groups, 32, func(n int) error {
		group := n / members
		c := &pushConsumer{crowd: r, client: fmt.Sprintf("127.0.0.1@%d", n), group: crowdGroup(group),
			topic: crowdTopic(group), arrived: arrived}
		for queue := n % members; queue < r.o.queues; queue += members {
			c.queues = append(c.queues, &pulledQueue{topic: c.topic, id: queue})
		}
		if n%members == 0 {
			c.queues = append(c.queues, &pulledQueue{topic: "%RETRY%" + c.group})
		}
		l, err := c.start(true)
		if err == nil {
			go c.run(l)
		}
		return err
	})
}

// pushConsumer is one client with a held pull for each of its queues.
type pushConsumer struct {
	crowd                *rocketCrowd
	client, group, topic string
	queues               []*pulledQueue
	arrived              func([]byte)
}

type pulledQueue struct {
	topic  string
	id     int
	offset atomic.Int64
}

// start connects and pulls. At first it starts at the ends of the queues, and its pulls end at different times.
func (c *pushConsumer) start(isFirst bool) (*link, error) {
	l, err := c.crowd.dial(4096)
	if err != nil {
		return nil, err
	}
	if err := waitFor("a heartbeat", func() error { return c.heartbeat(l) }); err != nil {
		return nil, err
	}
	for _, q := range c.queues {
		holdMs := waitMs
		if isFirst {
			end := l.ask(codeMaxOffset, nil, `"topic":"%s","queueId":"%d"`, q.topic, q.id)
			q.offset.Store(end.number("offset"))
			holdMs = 1 + rand.Intn(waitMs)
		}
		c.pull(l, q, holdMs)
	}
	return l, nil
}

func (c *pushConsumer) heartbeat(l *link) error {
	const subscription = `{"classFilterMode":false,"codeSet":[],"expressionType":"TAG","subString":"*",` +
		`"subVersion":1,"tagsSet":[],"topic":%q}`
	body := fmt.Appendf(nil, `{"clientID":%q,"consumerDataSet":[{"consumeFromWhere":"CONSUME_FROM_LAST_OFFSET",`+
		`"consumeType":"CONSUME_PASSIVELY","groupName":%q,"messageModel":"CLUSTERING","subscriptionDataSet":[`+
		subscription+","+subscription+`],"unitMode":false}],"producerDataSet":[{"groupName":"CLIENT_INNER_PRODUCER"}]}`,
		c.client, c.group, c.topic, "%RETRY%"+c.group)
	if a := l.ask(codeHeartbeat, body, `"ReqT":"0"`); a.code != answerLost {
		return a.unless("heartbeat", answerOK)
	}
	return nil // `run` connects again
}

func (c *pushConsumer) pull(l *link, q *pulledQueue, holdMs int) {
	handle := func(a *answer) error {
		if a.code == answerLost {
			return nil
		}
		if a.unless("pull", answerOK, answerNotFound, answerRetry, answerOffsetMoved) != nil {
			time.AfterFunc(retryPause, func() { c.pull(l, q, waitMs) })
			return nil
		}
		q.offset.Store(a.number("nextBeginOffset"))
		c.pull(l, q, waitMs)
		return eachRecord(a.body, func(_, _ int, body []byte) { c.arrived(body) })
	}
	l.call(codePull, nil, handle, `"consumerGroup":"%s","topic":"%s","queueId":"%d","queueOffset":"%d",`+
		`"commitOffset":"%[4]d","maxMsgNums":"32","sysFlag":"%d","suspendTimeoutMillis":"%d",`+
		`"expressionType":"TAG","subVersion":"1"`, c.group, q.topic, q.id, q.offset.Load(), pushFlags, holdMs)
}

// run makes the periodic requests, and connects again after a loss.
func (c *pushConsumer) run(l *link) {
	timer := time.NewTimer(time.Duration(rand.Int63n(int64(commitPeriod))))
	for age := commitPeriod * time.Duration(rand.Intn(12)); ; {
		select {
		case <-timer.C:
			timer.Reset(commitPeriod)
			age += commitPeriod
			c.repeat(l, age)
		case <-l.lost:
			lost := time.Now()
			time.Sleep(retryPause)
			var err error
			if l, err = c.start(false); err != nil {
				warn("consumer %s ends: %v", c.client, err)
				return
			}
			c.askForMembers(l) // the response shows that the broker has read the pulls
			c.crowd.pausing.Lock()
			c.crowd.pauses = append(c.crowd.pauses, time.Since(lost))
			c.crowd.pausing.Unlock()
		}
	}
}

func (c *pushConsumer) repeat(l *link, age time.Duration) {
	for _, q := range c.queues {
		l.call(codeUpdateOffset, nil, nil, `"consumerGroup":"%s","topic":"%s","queueId":"%d","commitOffset":"%d"`,
			c.group, q.topic, q.id, q.offset.Load())
	}
	if age%membersPeriod == 0 {
		c.askForMembers(l)
	}
	if age%heartbeatPeriod == 0 {
		_ = c.heartbeat(l) // the next one may succeed
	}
}

func (c *pushConsumer) askForMembers(l *link) {
	l.ask(codeMembers, nil, `"consumerGroup":"%s"`, c.group)
}
