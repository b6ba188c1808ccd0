package weir.agent.application.memory;

import org.junit.jupiter.api.Test;

class GuardPolicyTest {
    @Test
    void theSimulationHoldsOnFixedSeeds() {
        GuardSimulation.main(new String[] {"0"});
    }
}
