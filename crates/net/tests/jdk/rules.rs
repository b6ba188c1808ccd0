//! The user names of subjects and Kerberos principals, against `SslPrincipalMapper` and `KerberosShortNamer`.

use fastrand::Rng;
use weir_net::sasl::gssapi::Rules;
use weir_net::tls::fuzz::map_subject;

use crate::oracle::ask;

/// Rules that weir must accept, with the same result for every one of [`SUBJECTS`].
const RULES: &[&str] = &[
    "",
    "DEFAULT",
    "RULE:.*/guest/",
    "RULE:(.*)/<$1>/U",
    "RULE:^CN=(.*?),O=Example$/$1/L, DEFAULT",
    "RULE:CN=(.*?)/$1/",
    r"RULE:^CN=(\p{Alnum}+),.*$/$1/,RULE:^CN=(\p{L}+).*/$1/U",
    r"RULE:^CN=(\p{IsLatin}+|\p{IsAlphabetic}+),.*$/$1/",
    r"RULE:^CN=\Qa.b\E(.*)/dot$1/,DEFAULT",
    "RULE:(?i)^.*cn=([^,]{1,64}).*$/$1/L",
    "RULE:(?i)^cn=(kafka|sam),.*/admin/,DEFAULT",
    "RULE:(?i)^cn=([a-z]+),.*/$1/L,DEFAULT",
    r"RULE:^CN=([\w.-]{1,255}),(?:OU=[^,]*,)*O=(?<o>\S+)$/$1@${o}/",
    r"RULE:^CN=([a-z&&[^k]]+)\,.*/$1/,RULE:CN=([]\[a-]+)(.*)/$2/,RULE:CN=([^~~+--]+)/$1/,DEFAULT",
    r"RULE:CN=(.*),O=a\/b/$1x\/$7\$/U",
    "RULE:CN=(.*)/$10 $01 $2/,DEFAULT",
    "RULE:CN=(.*)/$2$3$4/,DEFAULT",
    "RULE:CN=.*/$1/,DEFAULT",
    "RULE:CN=(.*)/a$/,DEFAULT",
    "RULE:CN=(.*)/${x}/,DEFAULT",
    r"RULE:CN=\x41\u0064\0155in\h*(.*)/$1/,DEFAULT",
    "RULE:^([^,]*,?)*CN=([^,]+).*$/$2/",
    r"RULE:(?:\w*=?)+(.*)/<$1>/,RULE:(a|b*)*?(.*)/$2/",
    "RULE:(?x) ^ CN = ( [^,] + ? ) (?: , .* )? $ # the rest/$1/,DEFAULT",
    "RULE:(?x: C N # name\n = )(.*) ?/$1/,DEFAULT",
];
const SUBJECTS: &[&str] = &[
    "CN=Admin,O=Example",
    "CN=kafka,OU=a,OU=b,O=Example",
    "CN=\u{212a}afka,O=Example",
    "CN=\u{17f}am,O=Example",
    "CN=\u{130}\u{df}\u{391}\u{3a3},O=Example",
    "CN=Admin\u{a0},O=Example",
    "CN=ad\rmin,O=Example",
    "CN=ad\u{2028}min,O=Example",
    "CN=a.b,O=a/b",
    "CN=axb",
    "CN=]-[",
    "CN=\u{661}\u{662},O=Example",
    "",
];

/// Compares how weir and Kafka map a subject to a user name, and returns whether weir gave a result. weir may refuse the
/// rules or the subject, but must never give another name than Kafka.
#[track_caller]
fn compare(rules: &str, subject: &str) -> bool {
    let (kafka, weir) = (ask(&["subject", rules, subject]), map_subject(rules, subject));
    match (&kafka, &weir) {
        (Ok(theirs), Ok(Ok(Some(ours)))) if theirs == ours => true,
        (Err(_), Ok(Ok(None) | Err(_))) => true,
        (_, Err(_) | Ok(Err(_))) => false,
        _ => panic!("{rules:?} on {subject:?}: Kafka {kafka:?}, weir {weir:?}"),
    }
}

#[test]
#[ignore = "needs a JVM"]
fn subjects_get_the_names_that_kafka_gives_them() {
    for rules in RULES {
        for subject in SUBJECTS {
            assert!(compare(rules, subject), "{rules:?} on {subject:?}: {:?}", map_subject(rules, subject));
        }
    }
    assert!(compare("RULE:(?iu)CN=(\u{e4}+)/$1/", "CN=\u{c4}\u{e4}"));
    for rules in
        ["RULE:(a*)*/<$1>/", "RULE:(?:a*?)*/x/", "RULE:(?:|a)*/x/", "RULE:(?:^|a){2}/x/", "RULE:(?x)[a ]/x/"]
    {
        assert!(map_subject(rules, "a").is_err(), "{rules}");
    }
    // If weir cannot tell whether a rule matches as it would in Java, it does not go on to the next rule.
    for (rules, subject) in
        [("RULE:CN=(a)$\\n/$1/,DEFAULT", "CN=a\n"), ("RULE:CN=a\\b./b/,DEFAULT", "CN=a\u{e4}")]
    {
        assert!(!compare(rules, subject));
    }
}

fn random_pattern(random: &mut Rng, depth: u8) -> String {
    const ATOMS: &str = r"a b k K s = , . . . \w \W \d \s \S \h \v [ab] [^,] [^a] [a-z] [^A-Z] [Z-a] [\w&&[^b]] [^a[b]] [a-] [\d-k] []a] \p{Alpha} \p{Lower} \P{Upper} \p{Punct} \p{Lu} \pL \Qa.\E \. \n ä ^ $ \b \B \A \z \Z (?i) (?s) (?m) (?d) (?iu) (?-i) ] } { |";
    const QUANTIFIERS: [&str; 16] =
        ["", "", "", "", "", "", "*", "*", "+", "?", "*?", "+?", "??", "{1,2}", "{2}", "*+"];
    let atoms: Vec<_> = ATOMS.split(' ').chain(["(?x)", "(?x) ", " ", "#a\n", "\\ "]).collect();
    let mut pattern = String::new();
    for _ in 0..random.u8(1..4) {
        match random.u8(..if depth < 2 { 9 } else { 5 }) {
            0 => pattern += ".",
            1..5 => pattern += random.choice(&atoms).unwrap(),
            5..8 => pattern += &format!("({})", random_pattern(random, depth + 1)),
            _ => {
                pattern += &format!(
                    "(?:{}|{})",
                    random_pattern(random, depth + 1),
                    random_pattern(random, depth + 1)
                )
            }
        }
        pattern += random.choice(QUANTIFIERS).unwrap();
    }
    pattern
}

fn random_text(random: &mut Rng) -> String {
    let letters: Vec<_> = "aaabbAkKs=,.1 _\u{e4}\u{c4}\u{212a}\u{17f}\u{a0}\u{85}\n\r".chars().collect();
    (0..random.u8(..5)).map(|_| *random.choice(&letters).unwrap()).collect()
}

fn random_replacement(random: &mut Rng) -> String {
    (0..random.u8(1..4))
        .map(|_| random.choice(["<$0>", "[$1]", "$1", "$2", "x", "\\$", "$11"]).unwrap())
        .collect()
}

#[test]
#[ignore = "needs a JVM"]
fn random_rules_give_no_other_name_than_in_kafka() {
    let (mut subjects, mut principals) = (0, 0);
    for seed in weir_testkit::seeds(1000) {
        let random = &mut Rng::with_seed(seed);
        let (pattern, replacement) = (random_pattern(random, 0), random_replacement(random));
        let case = random.choice(["", "L", "U"]).unwrap();
        let rules = format!("RULE:{pattern}/{replacement}/{case}");
        let repeat = random.choice(["", "g"]).unwrap();
        let kerberos = format!("RULE:[1:$1]s/{pattern}/{replacement}/{repeat}/{case}");
        let parsed = Rules::parse(&kerberos);
        for _ in 0..4 {
            let text = random_text(random);
            if matches!(map_subject(&rules, &text), Ok(Ok(_))) {
                subjects += usize::from(compare(&rules, &text));
            }
            let principal = format!("{text}@HOME");
            if let Some(name) = parsed.as_ref().ok().and_then(|rules| rules.apply(&principal, "HOME")) {
                assert_eq!(
                    ask(&["kerberos", &kerberos, &principal]),
                    Ok(name),
                    "seed {seed}: {kerberos:?} on {principal:?}"
                );
                principals += 1;
            }
        }
    }
    println!("compared {subjects} subjects and {principals} principals");
    weir_testkit::assert_on_fixed_seeds!(subjects > 1000 && principals > 300);
}

#[test]
#[ignore = "needs a JVM"]
fn loops_that_can_match_nothing_give_no_other_name_than_in_kafka() {
    fn part(random: &mut Rng, depth: u8) -> String {
        let mut piece = || {
            let atom = match random.u8(..if depth < 2 { 6 } else { 3 }) {
                0..3 => random.choice(["a", "b", ",", "[^,]", ".", "$"]).unwrap().to_owned(),
                3 => format!("({})", part(random, depth + 1)),
                4 => format!("(?:{})", part(random, depth + 1)),
                _ => format!("(?:{}|{})", part(random, 2), part(random, 2)),
            };
            atom + random.choice(["", "*", "*", "*", "?", "?", "+", "{0,2}", "*?"]).unwrap()
        };
        piece() + &piece()
    }
    let mut compared = 0;
    for seed in weir_testkit::seeds(1000) {
        let random = &mut Rng::with_seed(seed);
        let repeat = random.choice(["*", "+", "*?", "{0,3}"]).unwrap();
        let rules = format!("RULE:((?:{}){repeat}).*/<$1>/", part(random, 1));
        for _ in 0..3 {
            let text: String = (0..random.u8(..6)).map(|_| random.choice(['a', 'b', ',']).unwrap()).collect();
            compared += usize::from(map_subject(&rules, &text).is_ok() && compare(&rules, &text));
        }
    }
    println!("compared {compared} subjects");
    weir_testkit::assert_on_fixed_seeds!(compared > 500);
}

#[test]
#[ignore = "needs a JVM"]
fn principals_get_the_names_that_kafka_gives_them() {
    for text in [
        "DEFAULT",
        r"RULE:[1:$1@$0](.*@OTHER\.COM)s/@.*///L,RULE:[2:$1-$2](app-.*)s/(.)\./$1x/g/U,DEFAULT",
        r"RULE:[1:$1](\w+)s/.*/guest/g,RULE:[2:$2](\p{Alnum}+)",
        r"RULE:[1:\$01]s/(?i)kafka/admin/,RULE:[2:$1/$2],DEFAULT",
        r"RULE:[1:$1]s/(?<first>.).*/${first}$10/",
    ] {
        let rules = Rules::parse(text).unwrap();
        for principal in [
            "Al@OTHER.COM",
            "app/a.b@ANY",
            "kafka@HOME",
            "\u{212a}afka@HOME",
            "b\u{f6}b@HOME",
            "a/b@HOME",
            "a/b/c@HOME",
        ] {
            assert_eq!(
                rules.apply(principal, "HOME"),
                ask(&["kerberos", text, principal]).ok(),
                "{text} on {principal}"
            );
        }
    }
}
