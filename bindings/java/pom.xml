<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>weir</groupId>
  <artifactId>weir-consumer</artifactId>
  <version>0.7.0</version>
  <description>weir's agent with a native consumer, which makes every KafkaConsumer obey buffer.memory.</description>
  <licenses>
    <license><name>Apache-2.0</name></license>
  </licenses>

  <properties>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- The consumer is loaded into existing applications, and Kafka's clients run on Java 11. -->
    <maven.compiler.release>11</maven.compiler.release>
    <weir.output>${project.basedir}/target</weir.output>
    <weir.cargo.output>${project.basedir}/../../target</weir.cargo.output>
    <!-- -Dweir.library=FILE packages that library, and Cargo does not run. -->
    <weir.library>${weir.cargo.output}/release/libweir_java.so</weir.library>
    <weir.prebuilt>true</weir.prebuilt>
  </properties>

  <dependencies>
    <!-- agent/pom.xml has the same version. -->
    <dependency>
      <groupId>org.ow2.asm</groupId>
      <artifactId>asm-commons</artifactId>
      <version>9.11.1</version>
    </dependency>
    <!-- The application brings both. Releases.java has what differs in older releases of Kafka. -->
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>4.4.0</version>
      <scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-api</artifactId>
      <version>1.7.36</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>

  <build>
    <directory>${weir.output}</directory>
    <finalName>weir-consumer</finalName>
    <resources>
      <!-- ASM's license -->
      <resource><directory>../../agent/src/main/resources</directory></resource>
    </resources>
    <plugins>
      <plugin>
        <artifactId>maven-enforcer-plugin</artifactId>
        <version>3.8.0</version>
        <executions>
          <execution>
            <goals><goal>enforce</goal></goals>
            <configuration>
              <rules>
                <requireJavaVersion><version>25</version></requireJavaVersion>
                <requireMavenVersion><version>3.10</version></requireMavenVersion>
              </rules>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
        <configuration>
          <proc>none</proc>
          <compilerArgs>
            <arg>-Xlint:all</arg>
            <!-- Code that is compiled to plain calls starts faster. -->
            <arg>-XDstringConcat=inline</arg>
            <!-- Each execution reads the other's classes, and writes only its own. -->
            <arg>-implicit:none</arg>
          </compilerArgs>
          <compileSourceRoots>
            <root>${project.basedir}/src/main/java</root>
            <root>${project.basedir}/../../agent/src/main/java</root>
          </compileSourceRoots>
        </configuration>
        <executions>
          <execution>
            <id>default-compile</id>
            <configuration>
              <includes><include>weir/consumer/**</include><include>weir/jni/**</include></includes>
              <excludes>
                <exclude>weir/consumer/Consumers.java</exclude>
                <exclude>weir/consumer/Log.java</exclude>
                <exclude>weir/consumer/UnsupportedException.java</exclude>
              </excludes>
            </configuration>
          </execution>
          <!-- All that runs before weir's consumer is chosen, and the whole agent. -->
          <execution>
            <id>java-8</id>
            <phase>compile</phase>
            <goals><goal>compile</goal></goals>
            <configuration>
              <release>8</release>
              <!-- ASM has an annotation attribute that Java 8 lacks. -->
              <compilerArgs combine.children="append"><arg>-Xlint:-options,-classfile</arg></compilerArgs>
              <includes>
                <include>weir/consumer/Consumers.java</include>
                <include>weir/consumer/Log.java</include>
                <include>weir/consumer/UnsupportedException.java</include>
                <include>weir/hook/**</include>
                <include>org/**</include>
                <include>weir/agent/**</include>
              </includes>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-antrun-plugin</artifactId>
        <version>3.2.0</version>
        <executions>
          <execution>
            <id>cargo</id>
            <phase>prepare-package</phase>
            <goals><goal>run</goal></goals>
            <configuration>
              <skip>${weir.prebuilt}</skip>
              <target>
                <exec executable="cargo" dir="${project.basedir}/native" failonerror="true">
                  <arg line="build --release --locked --package weir-java --target-dir"/>
                  <arg file="${weir.cargo.output}"/>
                </exec>
              </target>
            </configuration>
          </execution>
          <execution>
            <id>library</id>
            <phase>prepare-package</phase>
            <goals><goal>run</goal></goals>
            <configuration>
              <target>
                <copy file="${weir.library}" overwrite="true"
                      tofile="${project.build.outputDirectory}/weir/jni/${os.name}-${os.arch}/libweir_java.so"/>
              </target>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.5.1</version>
        <configuration>
          <!-- Otherwise a second build would shade the shaded jar. -->
          <forceCreation>true</forceCreation>
          <archive>
            <manifestEntries>
              <Main-Class>weir.agent.cli.Main</Main-Class>
              <Premain-Class>weir.hook.Agent</Premain-Class>
              <!-- A class that is loaded cannot get the native consumer's members. -->
              <Agent-Class>weir.agent.Agent</Agent-Class>
              <Can-Retransform-Classes>true</Can-Retransform-Classes>
              <Implementation-Version>${project.version}</Implementation-Version>
            </manifestEntries>
          </archive>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <version>3.6.2</version>
        <executions>
          <execution>
            <id>asm</id>
            <goals><goal>shade</goal></goals>
            <configuration>
              <createDependencyReducedPom>false</createDependencyReducedPom>
              <minimizeJar>true</minimizeJar>
              <relocations>
                <relocation><pattern>org.objectweb.asm</pattern><shadedPattern>weir.hook.asm</shadedPattern></relocation>
              </relocations>
              <filters>
                <filter><artifact>org.ow2.asm:*</artifact><excludes><exclude>module-info.class</exclude><exclude>META-INF/**</exclude></excludes></filter>
              </filters>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <profile>
      <id>cargo</id>
      <activation><property><name>!weir.library</name></property></activation>
      <properties><weir.prebuilt>false</weir.prebuilt></properties>
    </profile>
    <profile>
      <id>cargo-target-dir</id>
      <activation><property><name>env.CARGO_TARGET_DIR</name></property></activation>
      <properties><weir.cargo.output>${env.CARGO_TARGET_DIR}</weir.cargo.output></properties>
    </profile>
    <!-- Not the default, because a newer JDK may have new warnings. -->
    <profile>
      <id>lint</id>
      <properties><maven.compiler.failOnWarning>true</maven.compiler.failOnWarning></properties>
      <build>
        <plugins>
          <plugin>
            <artifactId>maven-checkstyle-plugin</artifactId>
            <version>3.6.0</version>
            <configuration>
              <configLocation>checkstyle.xml</configLocation>
              <consoleOutput>true</consoleOutput>
            </configuration>
            <executions>
              <execution>
                <phase>process-classes</phase>
                <goals><goal>check</goal></goals>
              </execution>
            </executions>
          </plugin>
        </plugins>
      </build>
    </profile>
  </profiles>
</project>
