package torture

import (
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"strings"
)

// JUnit is a file for the result in the XML format that CI systems read.
type JUnit struct {
	file  *os.File
	suite string
}

// CreateJUnit empties the file before the runs, so that a bad path shows at once, and no old result outlives a process that is killed.
// suite names the service. For the path "" it returns nil, which writes nothing.
func CreateJUnit(path, suite string) (*JUnit, error) {
	if path == "" {
		return nil, nil
	}
	file, err := os.Create(path)
	if err != nil {
		return nil, fmt.Errorf("create the JUnit file: %w", err)
	}
	return &JUnit{file, suite}, nil
}

// Finish writes the results of Run, and closes the file. report may be nil if there is a failure. replay is as for Report.Lines.
func (j *JUnit) Finish(report *Report, failure error, replay string) error {
	if j == nil {
		return nil
	}
	text, err := xml.MarshalIndent(junitSuites{Suite: newJUnitSuite(j.suite, report, failure, replay)}, "", "  ")
	if err == nil {
		_, err = fmt.Fprintf(j.file, "%s%s\n", xml.Header, text)
	}
	if err = errors.Join(err, j.file.Close()); err != nil {
		return fmt.Errorf("write the JUnit file: %w", err)
	}
	return nil
}

type junitSuites struct {
	XMLName xml.Name   `xml:"testsuites"`
	Suite   junitSuite `xml:"testsuite"`
}

type junitSuite struct {
	Name     string      `xml:"name,attr"`
	Tests    int         `xml:"tests,attr"`
	Failures int         `xml:"failures,attr"`
	Errors   int         `xml:"errors,attr"`
	Skipped  int         `xml:"skipped,attr"`
	Cases    []junitCase `xml:"testcase"`
	Output   string      `xml:"system-out,omitempty"`
}

type junitCase struct {
	Class   string        `xml:"classname,attr"`
	Name    string        `xml:"name,attr"`
	Seconds string        `xml:"time,attr,omitempty"`
	Failure *junitMessage `xml:"failure"`
	Error   *junitMessage `xml:"error"`
	Skipped *junitMessage `xml:"skipped"`
	Output  string        `xml:"system-out,omitempty"`
}

type junitMessage struct {
	Summary string `xml:"message,attr"`
	Text    string `xml:",chardata"`
}

func newJUnitMessage(text string) *junitMessage {
	summary, _, _ := strings.Cut(text, "\n")
	return &junitMessage{summary, text}
}

func newJUnitSuite(name string, report *Report, failure error, replay string) junitSuite {
	s := junitSuite{Name: name}
	if report != nil {
		lines := strings.Join(report.Lines(replay), "\n")
		for _, t := range report.trials {
			s.add(t.junitCase(lines))
		}
		if left := report.Planned - len(report.trials); left > 0 {
			s.add(junitCase{Name: "further faults", Skipped: newJUnitMessage(fmt.Sprintf("%d faults are beyond the limit of runs", left))})
		}
		if failure == nil {
			s.Output = lines
		}
	}
	if failure != nil {
		s.add(junitCase{Name: "verdict", Error: newJUnitMessage(failure.Error())})
	}
	return s
}

func (s *junitSuite) add(c junitCase) {
	c.Class = s.Name
	s.Cases = append(s.Cases, c)
	s.Tests++
	switch {
	case c.Failure != nil:
		s.Failures++
	case c.Error != nil:
		s.Errors++
	case c.Skipped != nil:
		s.Skipped++
	}
}

// junitCase returns the row of a trial. Its name is that of the planned fault, which does not depend on how the run has gone.
func (t trial) junitCase(report string) junitCase {
	c := junitCase{Name: t.planned.String(), Seconds: fmt.Sprintf("%.3f", t.took.Seconds()), Output: t.fault.Describe()}
	switch t.outcome {
	case passed:
		if t.hasRepeats {
			c.Output += "\nThe run has repeated a record."
		}
	case found:
		c.Failure = newJUnitMessage(report)
	case misfired:
		c.Error = newJUnitMessage(t.misfire.Error())
	case unreached:
		c.Skipped = newJUnitMessage("the run has not had this exchange")
	case unfinished:
		c.Skipped = newJUnitMessage("a finding or an error has ended the runs")
	}
	return c
}
