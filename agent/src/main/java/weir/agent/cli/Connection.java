package weir.agent.cli;

import java.util.Properties;

/** The two operations of a JVM's attach listener that the commands need. */
interface Connection {
    Properties agentProperties() throws Exception;

    void loadAgent(String jar, String options) throws Exception;
}
